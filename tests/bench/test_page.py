"""The generator of the benchmark page replaces its own sections, and nothing else."""

import shutil

from benchmarks import page
from rayrdma.benchmarks.figures import Figure


def test_a_run_replaces_only_the_generated_sections(tmp_path):
    shutil.copy(page.DOCS / "benchmarks.md", tmp_path)
    (tmp_path / "_static").mkdir()
    groups = page.WRITE, page.READ, page.THROUGHPUT, page.WAIT, page.LOST
    figures = [Figure(f"{group}: a pooled actor", 1234, 5678, "us", "", 9, 0.5, a_second=42_424) for group in groups]
    for _ in range(2):
        page.write_page(figures, [Figure("a round trip", 70, 210, "us")], tmp_path)
    old, new = (path.read_text("utf-8") for path in (page.DOCS / "benchmarks.md", tmp_path / "benchmarks.md"))
    assert new.count("| Pooled actor | 1,230 | 5,680 | 0.50 | 1,230 | 42,400 |") == 1
    assert "| Round trip | 70 | 210 |" in new
    assert new.split("<!-- generated")[::2] == old.split("<!-- generated")[::2]
    assert "Pooled actor" in (tmp_path / "_static" / "benchmarks.svg").read_text("utf-8")
