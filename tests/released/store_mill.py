"""Writes `upgrade.tar.xz` when b1d32aa9 or 1556f0b7 runs it: ``python store_mill.py FOLDER``.

Two actors are upgraded after their last snapshot, while tasks and a call wait. One has a module's class, and the other
a script's. The upgrade edits each waiting function below its wait, so the rows show which code has continued.
"""

import importlib
import sys
import time
from pathlib import Path

from storing import capture, create, store_all, store_snapshots

SOURCE = """
import asyncio

import rayrdma


class Mill:
    def __init__(self):
        self.rows = []
        self.sacks = asyncio.Queue()
        self.opened = asyncio.Event()
        self.grinder = asyncio.create_task(self._grind())

    async def _grind(self):
        while True:
            sack = await self.sacks.get()
            self.rows.append(f"VERSION code grinds {sack}")

    async def rest(self):
        self.rester = asyncio.create_task(self._rest())

    async def _rest(self):
        await asyncio.sleep(3600)
        self.rows.append("VERSION code has rested")

    async def enter(self):
        await self.opened.wait()
        self.rows.append("VERSION code enters")

    def open(self):
        self.opened.set()

    def submit(self, sack):
        self.sacks.put_nowait(sack)

    @rayrdma.read
    def all(self):
        return self.rows
"""


def class_of_module(version):
    Path("mill.py").write_text(SOURCE.replace("VERSION", version))
    sys.modules.pop("mill", None)
    importlib.invalidate_caches()
    return importlib.import_module("mill").Mill


def class_of_script(version):
    exec(SOURCE.replace("VERSION", version), globals())
    return globals()["Mill"]


def store_upgrade(cluster):
    sys.path.insert(0, str(Path.cwd()))
    definitions = {"module-mill": class_of_module, "script-mill": class_of_script}
    for name, define in definitions.items():
        mill = create(define("first"), name)
        mill.submit("wheat")
        mill.rest()
        store_snapshots(name)
        mill.submit("rye")
        mill.enter.remote()
        time.sleep(0.5)
        mill.upgrade(define("second"))
        mill.submit("oats")
        mill.open()
        print(name, mill.all())
    capture(cluster, "upgrade", *definitions)


if __name__ == "__main__":
    store_all({"upgrade": store_upgrade})
