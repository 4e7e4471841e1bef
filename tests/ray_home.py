"""Home directories in which Ray can start without using the network.

Unless ``~/ray_bootstrap_config.yaml`` exists, Ray's head asks the clouds' metadata servers where it runs.
"""

from __future__ import annotations

import atexit
import os
import shutil
import tempfile
from pathlib import Path

BOOTSTRAP_CONFIG = "ray_bootstrap_config.yaml"


def ray_home(directory: Path) -> str:
    """Prepare a directory, and return it as a value for ``HOME``."""
    (directory / BOOTSTRAP_CONFIG).write_text("{}")
    return str(directory)


def use_ray_home() -> None:
    """Give this process and its children such a home, with links to the user's configuration and caches."""
    real = Path.home()
    if os.path.exists(real / BOOTSTRAP_CONFIG):
        return
    home = Path(tempfile.mkdtemp(prefix="rayrdma-home-"))
    owner = os.getpid()  # a forked child inherits the exit handler
    atexit.register(lambda: os.getpid() == owner and shutil.rmtree(home))
    os.environ["HOME"] = ray_home(home)
    for entry in real.glob("*"):
        if entry.name != BOOTSTRAP_CONFIG:  # it may be a broken link
            (home / entry.name).symlink_to(entry)
    os.environ.setdefault("XDG_CACHE_HOME", str(real / ".cache"))  # it has no link if it does not exist yet
