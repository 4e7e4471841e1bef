"""Makes the User-Mode Linux kernel: Debian's kernel source, compiled for architecture ``um`` with rdma_rxe in it."""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from pathlib import Path

from tests.guest import GuestError, Unavailable, cache, debian
from tests.guest.build import say

SOURCE = "linux-source"
TOOLS = ("flex", "bison", "libfl2", "bc")
CONFIG = Path(__file__).with_name("uml.config")
REGISTERS = Path("arch", "x86", "um", "user-offsets.c")
"""Where the kernel's source says how many bytes the registers for numbers and vectors take at most."""


def kernel(*, make: bool = False) -> Path:
    """The kernel; only with ``make`` it is made if there is none.

    Raises:
        GuestError: there is none, or it can not be made.
    """
    key = cache.key(debian.candidates([SOURCE, *TOOLS]), Path(__file__), CONFIG)
    folder = cache.made("uml", key, _make) if make else cache.present("uml", key)
    if folder is None:
        raise GuestError("no User-Mode Linux is made; to make it takes minutes: python -m tests.guest build --uml")
    return folder / "linux"


def make_room(registers: Path) -> None:
    """Let the registers take 12 KiB: with AMX they take 11,008 bytes, and Linux 6.1 ends at once if it has no room.

    Raises:
        GuestError: this is another source than that of Linux 6.1.
    """
    before = registers.read_text()
    after = before.replace("(HOST_FP_SIZE, 2696)", "(HOST_FP_SIZE, 12288)")
    if after == before:
        raise GuestError(f"the kernel's source has no HOST_FP_SIZE of 2696 in {registers.name}; Linux 6.1 has")
    registers.write_text(after)


def _make(folder: Path) -> None:
    started = time.monotonic()
    for tool in ("gcc", "make"):
        if not shutil.which(tool):
            raise Unavailable(f"no {tool} here, which a kernel is compiled with; apt install build-essential")
    say("fetching the kernel's source and compiling it (about 140 MB, minutes)")
    tools, source, log = folder / "tools", folder / "source", folder / "log"
    debian.unpack([*debian.closure(TOOLS), debian.depends(SOURCE)], tools)
    (packed,) = (tools / "usr" / "src").glob("linux-source-*.tar.xz")
    source.mkdir()
    subprocess.run(("tar", "-xf", packed, "-C", source, "--strip-components=1"), check=True)
    make_room(source / REGISTERS)
    path = f"{tools}/usr/bin:{os.environ['PATH']}"
    environment = os.environ | {
        "PATH": path,
        "LD_LIBRARY_PATH": f"{tools}/usr/lib/x86_64-linux-gnu",
        "BISON_PKGDATADIR": f"{tools}/usr/share/bison",
        "M4": shutil.which("m4", path=path) or "m4",
    }
    with log.open("w") as output:
        for target in (["allnoconfig", f"KCONFIG_ALLCONFIG={CONFIG}"], ["linux"]):
            built = subprocess.run(
                ["make", "-s", "-j2", "-C", source, "ARCH=um", *target],
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
            )
            if built.returncode:
                raise GuestError(f"the kernel does not compile: {log.read_text().splitlines()[-1]}")
    subprocess.run(("strip", "-o", folder / "linux", source / "linux"), check=True)
    shutil.rmtree(source)
    shutil.rmtree(tools)
    say(f"compiled User-Mode Linux in {time.monotonic() - started:.0f} s")
