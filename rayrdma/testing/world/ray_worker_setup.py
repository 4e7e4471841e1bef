"""Gives the simulated workers of an actor's tasks that actor's modules and namespace."""

from __future__ import annotations

from zlib import crc32

from rayrdma.framework.code.bundle import ClassCode, check_same_modules, read_code
from rayrdma.framework.code.importer import BundleImporter
from rayrdma.framework.core.consensus.interface import CodeUnavailable
from rayrdma.model.regions import ENCODE
from rayrdma.testing.world.kernel import Kernel
from rayrdma.testing.world.ray_control_store import current_worker

SETUP_VARIABLE = "RAYRDMA_SIMULATED_SETUP"


def export_worker_setup(kernel: Kernel, code: ClassCode, namespace: str) -> dict[str, str]:
    """Simulate the function of this name."""
    values = current_worker(kernel).request().values
    key = f"{code.version}-{crc32(code.packed)} {namespace}"
    values[SETUP_VARIABLE.encode(), key.encode()] = ENCODE(code)
    return {SETUP_VARIABLE: key}


def set_up_worker(kernel: Kernel) -> None:
    """Run the setup that the current process's environment names, if any."""
    key = kernel.process.environ.get(SETUP_VARIABLE)
    if key is None:
        return
    worker = current_worker(kernel)
    worker.job = worker.job._replace(namespace=key.partition(" ")[2])
    code = read_code(worker.store.values[SETUP_VARIABLE.encode(), key.encode()])
    try:
        check_same_modules(code)  # equal modules stay the test's own, so that its tasks see what it has patched there
    except CodeUnavailable:
        importer = BundleImporter()
        importer.outdated = code.outdated
        importer.use(code)
