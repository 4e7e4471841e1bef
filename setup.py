"""Build the C extensions (the kernels). The rest of the package's configuration is in pyproject.toml."""

import os
import runpy
import shutil
import sys
import sysconfig
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

if sys.platform == "win32":  # Python has no configured compiler there, and the kernels need POSIX
    sys.exit("rayrdma cannot be built on Windows; use a Linux container or virtual machine, or WSL 2")

ZIG = [sys.executable, "-m", "ziglang", "cc", "-mcpu=baseline"]  # by default, zig targets the build host's CPU
DEFAULT_CC = (os.environ.get("CC") or sysconfig.get_config_var("CC")).split()[0]
FALLBACK_CC = None if shutil.which(DEFAULT_CC) else ["cc"] if shutil.which("cc") else ZIG
TRANSPORTS = Path("rayrdma/transports")
SERDE = Path("rayrdma/framework/core/serde")
SHM, PYTHON_ABI = TRANSPORTS / "shm", str(TRANSPORTS / "python_abi.h")
WORDS = {name: value for name, value in runpy.run_path(str(SHM / "words.py")).items() if name.isupper()}


class BuildKernels(build_ext):
    """A build step that uses the configured compiler if it is installed, otherwise ``cc``, otherwise ``ziglang``."""

    def build_extensions(self) -> None:
        """Switch to the fallback compiler if one is needed, then build the extensions."""
        if FALLBACK_CC:
            self.compiler.set_executables(compiler_so=[*FALLBACK_CC, "-fPIC"], linker_so=[*FALLBACK_CC, "-shared"])
        super().build_extensions()


def kernels(name: str, source: Path, **more: object) -> Extension:
    """Return an extension that uses only the stable ABI, so that one binary works on Python 3.11 and later."""
    return Extension(name, [str(source)], extra_compile_args=["-std=gnu11", "-O3"], py_limited_api=True, **more)


setup(
    cmdclass={"build_ext": BuildKernels},
    ext_modules=[
        kernels(
            "rayrdma.transports.shm.compiled",
            SHM / "compiled.c",
            depends=[PYTHON_ABI, *(str(SHM / name) for name in ("kernels.c", "atomics.h", "words.py"))],
            define_macros=[(name, f"({value})") for name, value in WORDS.items()],
        ),
        kernels("rayrdma.transports.packets", TRANSPORTS / "packets.c", depends=[PYTHON_ABI]),
        kernels(
            "rayrdma.framework.core.serde.digest_kernel",
            SERDE / "digest_kernel.c",
            depends=[PYTHON_ABI, str(SERDE / "blake2b.h")],
        ),
        kernels("rayrdma.framework.core.serde.set_kernel", SERDE / "set_kernel.c", depends=[PYTHON_ABI]),
        kernels("rayrdma.laboratory.simulator.batch._kernels", Path("rayrdma/laboratory/simulator/batch/kernels.c")),
        kernels("rayrdma.clusters._attack_kernels", Path("clusters/attack_kernels.c"), libraries=["m"]),
    ],
    options={"bdist_wheel": {"py_limited_api": "cp311"}},
    setup_requires=["ziglang"] if FALLBACK_CC is ZIG else [],  # pip installs it for the build only
)
