"""One run writes every table of the benchmarks page, and changes none of its prose."""

import shutil

import pytest

from benchmarks import comparison, page, states, tables
from rayrdma.laboratory.bench.figures import Bench, against, figure

PAGES = "README.md", "docs/benchmarks.md"


def prose(path):
    return page.SECTION.sub("", path.read_text("utf-8"))


def test_a_run_replaces_all_generated_sections_and_nothing_else(tmp_path):
    (tmp_path / "docs" / "_static").mkdir(parents=True)
    for name in PAGES:
        shutil.copy(page.ROOT / name, tmp_path / name)
    groups = comparison.WRITE, comparison.READ, comparison.THROUGHPUT, comparison.WAIT, comparison.LOST
    ways = ", directly", " on disk, directly", ", by .remote()"
    names = [f"{group}: a replicated actor{way}" for group in groups for way in ways]
    names += f"{comparison.ARRAYS}10 MB: a write", "an awaited step: a replicated actor on disk"
    plain = figure("plain", [600], scale=1)
    figures = [against(figure(name, [100, 200, 300, 400, 5678], "us", 1, 42_424), "", plain) for name in names]
    for _ in range(2):
        page.write_pages(tmp_path, "abc123", Bench(figures, {"ray": "2"}), {name: f"<{name}>" for name in page.SCRIPTS})
    readme, written = ((tmp_path / name).read_text("utf-8") for name in PAGES)
    assert written.count("| Replicated actor, directly | 300 (200-400) | 5,680 | 0.50 | 300 (200-400) | 42,400 |") == 1
    assert [name for name in page.SCRIPTS if f"<{name}>" not in written] == []
    assert "commit abc123" in written
    assert "| A direct write | 0.50 |" in readme
    assert [prose(tmp_path / name) for name in PAGES] == [prose(page.ROOT / name) for name in PAGES]
    assert "Replicated actor" in (tmp_path / "docs" / "_static" / "benchmarks.svg").read_text("utf-8")


def test_one_script_replaces_only_its_own_sections(tmp_path):
    (tmp_path / "docs").mkdir()
    for name in PAGES:
        shutil.copy(page.ROOT / name, tmp_path / name)
    header = tables.table(states.HEADER, ())
    row = tables.line((states.ROWS["50k"].label, 0.5, "1 / 2", "3 / 4", "5 / 6"))
    page.write_script(tmp_path, "states", f"{header}\n(raylet) a warning\n{row}\n")
    for name, expected in zip(PAGES, ("50,000 records | 0.50 | 5 / 6 |", f"{header}\n{row}"), strict=True):
        old, new = (
            (root / name).read_text("utf-8").split("<!-- generated: states -->") for root in (page.ROOT, tmp_path)
        )
        assert expected in new[1]
        assert new[::2] == old[::2]


def test_consecutive_tables_stay_apart():
    two = "\n\n".join([tables.table(("a", "b"), [(1, 2)])] * 2)
    assert page.tables_in(f"a warning\n{two}\n") == two


def test_the_page_has_no_table_that_a_run_does_not_write():
    assert "\n|" not in prose(page.ROOT / "docs" / "benchmarks.md")


def test_a_failed_run_keeps_only_its_finished_parts(tmp_path):
    with pytest.raises(SystemExit, match=r"benchmarks\.absent has failed"):
        page.measure_once(tmp_path / "part", lambda: page.run_script("absent"))
    assert page.measure_once(tmp_path / "part", lambda: "first") == "first"
    assert page.measure_once(tmp_path / "part", lambda: "second") == "first"


def test_quartiles_follow_the_median():
    assert tables.quartiles([0, 0.254, 3.14, 1234, 9999]) == "3.1 (0.25-1,230)"
