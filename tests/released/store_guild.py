"""Writes `files/8daa4824/guild.tar.xz` when that release runs it: ``python store_guild.py FOLDER``.

The same release ran `store_laundry.py` and `store_kiosk.py` for the other actors in that folder.
"""

import os
import sys
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path

from store_laundry import SETTLE_S, hide_library_paths, phases, with_id
from storing import FIRST_SEED, capture, create, hide_path, store_all


SOURCE = Path(__file__).with_name("guild.py").read_text()
SCRIPT = """
import ray, rayrdma

@rayrdma.step
async def ask_step_worker():
    return rayrdma.together.__name__

def ask_task():
    return rayrdma.together.__name__

class Scribe:
    def __init__(self):
        self.lines = []

    def write(self):
        from rayrdma.simulator import schedule

        option = rayrdma.replicated(shares="guild")
        self.lines.append((rayrdma.together.__name__, callable(option), hasattr(schedule, "Jitter")))
        return self.lines

    async def ask_workers(self):
        return await ask_step_worker(), await ray.remote(num_cpus=0)(ask_task).remote()
"""
"""A script's class is stored as bytecode, without a module."""


def load_guild():
    Path("guild.py").write_text(SOURCE)
    module = sys.modules["guild"] = module_from_spec(spec_from_file_location("guild", "guild.py"))
    hide_path(module)
    exec(compile(SOURCE, module.__file__, "exec"), vars(module))
    return module


def store(cluster):
    guild, script = load_guild(), {"__name__": "__main__"}
    exec(compile(SCRIPT, "script.py", "exec"), script)
    purse = guild.Purse.options(name="purse").remote()
    treasurer, scribe = create(guild.Treasurer, "treasurer", purse), create(script["Scribe"], "scribe")
    names = "rayrdma.pool.guild", "treasurer", "scribe"
    for phase in phases(*names):
        purse.note()
        scribe.write()
        treasurer.pay(5)
        treasurer.give_up()
        with_id(treasurer.pay_when_approved, phase).remote(100)
        cluster.advance(SETTLE_S)
    assert treasurer.found_branch() == [1, 2, ["p0@0"]]
    assert treasurer.ask_workers() == scribe.ask_workers() == ("transaction", "transaction")
    capture(cluster, "guild", *names)


if __name__ == "__main__":
    os.environ["GUILD_IS_STORING"] = "1"
    hide_library_paths()
    store_all({"guild": store}, first_seed=4 * FIRST_SEED)
