"""Every Ray that a test starts has a home directory that keeps it from the clouds' metadata servers."""

import re
import subprocess
import sys
from pathlib import Path

from tests.cli.command import ROOT, environment
from tests.ray_home import BOOTSTRAP_CONFIG

WITHOUT_RAY = {"test_bucket.py", "test_manifests.py", "test_ray_home.py"}
"""The files that set a home for other programs."""


def test_the_tests_home_has_rays_file_and_the_users_configuration(tmp_path):
    (tmp_path / ".config").mkdir()
    (tmp_path / ".config/pip.conf").write_text("mine")
    program = f"import os, tests.conftest; os.system('echo ~; cat ~/{BOOTSTRAP_CONFIG} ~/.config/pip.conf')"
    output = subprocess.check_output([sys.executable, "-c", program], env=environment(HOME=str(tmp_path)), text=True)
    home, contents = output.splitlines()
    assert contents == "{}mine"
    assert not Path(home).exists()
    assert [path.name for path in tmp_path.rglob("*")] == [".config", "pip.conf"]


def test_no_test_sets_a_home_without_rays_file():
    sets_home = re.compile(r'(\bHOME=|"HOME"(:|,|\] =) )(?!ray_home\()')
    texts = {file: file.read_text() for file in (ROOT / "tests").rglob("*.py") if file.name not in WITHOUT_RAY}
    assert [file for file, text in texts.items() if sets_home.search(text) and "BOOTSTRAP_CONFIG" not in text] == []
