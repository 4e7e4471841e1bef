"""The garbage collector may discard an actor's coroutines at any allocation."""

import os
import subprocess
import sys
from pathlib import Path

PROGRAM = """
import asyncio, contextvars, gc
from tests.framework.core.coroutines.driver import Driven

class Waits:
    async def wait(self):
        try:
            await asyncio.sleep(100)
        finally:  # overwrite whatever memory has just been freed
            fillers.append([b"x" * size for size in range(0, 512, 8) for _ in range(200)])

fillers = []
variables = [contextvars.ContextVar(str(number)) for number in range(8)]
for allocations in range(20):
    gc.collect()
    gc.disable()
    garbage = Driven(Waits)
    garbage.start("wait")
    garbage.cycle = garbage
    del garbage
    gc.set_threshold(gc.get_count()[0] + allocations)
    gc.enable()
    tokens = [variable.set(allocations) for variable in variables]
    assert [contextvars.copy_context()[variable] for variable in variables] == [allocations] * 8
assert len(fillers) >= 10, len(fillers)
"""


def test_a_collection_within_the_setting_of_a_context_variable_corrupts_no_memory():
    environment = os.environ | {"PYTHONMALLOC": "debug"}  # so that a use after free crashes
    subprocess.run([sys.executable, "-c", PROGRAM], env=environment, cwd=Path(__file__).parents[4], check=True)
