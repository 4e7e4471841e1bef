"""Helpers that build self-contained HTML pages. Arguments that are plain text are always escaped."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from html import escape

from .quantities import seconds
from .style import STYLE

Cell = str | tuple[str, bool]
"""A table cell: its text, or a pair of its text and a flag. A False flag highlights the cell as a failure."""
_CONTROLS, _SURROGATES = re.compile(r"[\x00-\x08\x0b-\x1f]"), re.compile(r"[\ud800-\udfff]")


def escape_text(text: str) -> str:
    """Escape text for use as element content or an attribute value, replacing characters that XML forbids."""
    return escape(_CONTROLS.sub("\ufffd", _SURROGATES.sub("", text)))


def element(name: str, kind: str = "", inside: str = "", **attributes: float | str) -> str:
    """Return an SVG element with the CSS class ``kind`` and the unescaped markup ``inside``.

    Underscores in attribute names become hyphens, so ``text_anchor`` sets text-anchor.
    """
    rendered = {"class": kind} if kind else {}
    for key, value in attributes.items():
        rendered[key.replace("_", "-")] = escape_text(value) if isinstance(value, str) else format_pixels(value)
    head = " ".join((name, *(f'{key}="{value}"' for key, value in rendered.items())))
    return f"<{head}>{inside}</{name}>" if inside else f"<{head}/>"


def format_pixels(value: float) -> str:
    """Format a length in pixels with at most one decimal."""
    return f"{value:.1f}".removesuffix(".0")


def page(title: str, parts: Iterable[str], style: str = "") -> str:
    """Return a complete HTML document with ``parts`` as its body and ``style`` added to the shared stylesheet."""
    return (
        '<!DOCTYPE html>\n<html lang="en">\n<head>\n<meta charset="utf-8">\n'
        '<meta name="viewport" content="width=device-width, initial-scale=1">\n'
        f"<title>{escape_text(title)}</title>\n<style>{STYLE}{style}</style>\n</head>\n<body>\n"
        + "\n".join(filter(None, parts))
        + "\n</body>\n</html>\n"
    )


def verdict_paragraph(text: str, good: bool) -> str:
    """Return the paragraph that states a page's overall verdict, in green if ``good`` and otherwise in red."""
    return f'<p class="verdict {"good" if good else "bad"}">{escape_text(text)}</p>'


def grid(heads: Sequence[str], rows: Iterable[Sequence[Cell] | str]) -> str:
    """Return an HTML table. A row that is a plain string is a heading for the rows below it.

    If a column's head starts with ``>``, the column holds right-aligned numbers. If it starts with a backtick, the
    column is shown in a code font, as is a heading row that starts with a backtick.
    """
    head = "".join(f"<th{_class(_number(head))}>{escape_text(head.lstrip('>`'))}</th>" for head in heads)
    body = []
    for row in rows:
        if isinstance(row, str):
            body.append(f'<th class="group" colspan="{len(heads)}">{_code(row, row)}</th>')
        else:
            cells = [(cell, True) if isinstance(cell, str) else cell for cell in row]
            body.append("".join(_cell(head, text, holds) for head, (text, holds) in zip(heads, cells, strict=True)))
    inside = "".join(f"<tr>{row}</tr>" for row in body)
    return (
        f'<div class="scroll"><table class="figures"><thead><tr>{head}</tr></thead>'
        f"<tbody>{inside}</tbody></table></div>"
    )


def _cell(head: str, text: str, holds: bool) -> str:
    return f"<td{_class(_number(head), '' if holds else 'bad')}>{_code(head, text)}</td>"


def _number(head: str) -> str:
    return "number" if head[:1] == ">" else ""


def _class(*names: str) -> str:
    listed = " ".join(filter(None, names))
    return f' class="{listed}"' if listed else ""


def _code(head: str, text: str) -> str:
    return f"<code>{escape_text(text.removeprefix('`'))}</code>" if head[:1] == "`" else escape_text(text)


def collapsible(summary: str, *parts: str, open: bool = False) -> str:
    """Return a collapsible section that shows only ``summary`` until the reader expands it."""
    return f"<details{' open' * open}><summary>{escape_text(summary)}</summary>{''.join(parts)}</details>"


def figure(drawing: str, caption: str) -> str:
    """Return a figure with an SVG drawing and a caption. The caption is not escaped, so it may contain markup."""
    return f'<figure><div class="scroll">{drawing}</div><figcaption>{caption}</figcaption></figure>'


def reproduction_section(command: str, machine: str, elapsed: float, versions: Mapping[str, str], **more: str) -> str:
    """Return the section with the command that reproduces a page, and the host, duration and versions of its run."""
    version_list = ", ".join(f"{name} {version}" for name, version in versions.items())
    facts = more | {"machine": machine, "took": seconds(elapsed), "versions": version_list}
    listed = "".join(f"<dt>{name}</dt><dd>{escape_text(value)}</dd>" for name, value in facts.items())
    return f"<pre><code>{escape_text(command)}</code></pre><dl>{listed}</dl>"
