"""One run writes every table of the benchmarks page, and changes none of its prose."""

import shutil

import pytest

from benchmarks import page, tables

PAGES = "README.md", "docs/benchmarks.md"


def prose(path):
    return page.SECTION.sub("", path.read_text("utf-8"))


def sections_of(path):
    return {found[2]: found[3].strip() for found in page.SECTION.finditer(path.read_text("utf-8"))}


def test_a_run_replaces_all_generated_sections_and_nothing_else(tmp_path):
    (tmp_path / "docs" / "_static").mkdir(parents=True)
    for name in PAGES:
        shutil.copy(page.ROOT / name, tmp_path / name)
        page.replace_sections(tmp_path / name, dict.fromkeys(sections_of(page.ROOT / name), "stale"))
    committed = sections_of(page.ROOT / "docs/benchmarks.md")
    page.write_pages(tmp_path, "commit abc123", {name: committed[name] for name in page.COMMANDS})
    assert sections_of(tmp_path / "docs/benchmarks.md") == committed | {"run": "commit abc123"}
    assert sections_of(tmp_path / "README.md") == sections_of(page.ROOT / "README.md")
    assert [prose(tmp_path / name) for name in PAGES] == [prose(page.ROOT / name) for name in PAGES]
    assert "Replicated actor" in (tmp_path / "docs" / "_static" / "benchmarks.svg").read_text("utf-8")


def test_only_tables_with_the_same_header_are_merged():
    first, other, second = (tables.table((header,), [(cell,)]) for header, cell in ("a1", "b2", "a3"))
    assert tables.merge(f"a warning\n{first}\n(raylet) another\n| 4 |\n{other}\n{second}") == (
        f"{first}\n| 4 |\n| 3 |\n\n{other}"
    )


def test_the_page_has_no_table_that_a_run_does_not_write():
    assert "\n|" not in prose(page.ROOT / "docs" / "benchmarks.md")


def test_a_second_run_repeats_only_what_has_failed(tmp_path, monkeypatch):
    outputs = {"a 1": ["", tables.table(("",), [("one",)])], "a 2": [tables.table(("",), [("two",)])]}
    monkeypatch.setattr(page, "COMMANDS", {"section": tuple(outputs)})
    monkeypatch.setattr(page, "run_script", lambda command: outputs[command].pop(0))
    with pytest.raises(SystemExit, match=r"^python -m benchmarks\.a 1 failed"):
        page.measure_sections(tmp_path)
    assert outputs["a 2"] == []
    assert page.measure_sections(tmp_path) == {"section": tables.table(("",), [("one",), ("two",)])}


@pytest.mark.live
@pytest.mark.parametrize(
    ("ending", "timeout_s", "is_kept"), [("", 60, True), ("exit(1)", 60, False), ("time.sleep(600)", 0.2, False)]
)
def test_the_rows_of_a_script_that_fails_or_hangs_are_not_kept(tmp_path, monkeypatch, ending, timeout_s, is_kept):
    printed = tables.table(("a",), [(1,)])
    (tmp_path / "benchmarks").mkdir()
    (tmp_path / "benchmarks/__init__.py").touch()
    (tmp_path / "benchmarks/script.py").write_text(f"import time\nprint({printed!r}, flush=True)\n{ending}")
    monkeypatch.setattr(page, "ROOT", tmp_path)
    monkeypatch.setattr(page, "COMMAND_TIMEOUT_S", timeout_s)
    assert page.run_script("script") == (printed if is_kept else "")


def test_quartiles_follow_the_median():
    assert tables.quartiles([0, 0.254, 3.14, 1234, 9999]) == "3.1 (0.25-1,230)"
