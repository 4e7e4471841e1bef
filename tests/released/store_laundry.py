"""Writes `files/RELEASE/*.tar.xz` when 8423f0c3 or 8daa4824 runs it:

    python store_laundry.py FOLDER [SCENARIO...]

The archives have the same form as those of `store_depot.py`. Some also have `acknowledged.json`, with the values that
the release drew and returned. Python 3.11.7 wrote them.
"""

import asyncio
import json
import os
import sys
import time
from contextlib import suppress
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path

import numpy as np
import ray
from storing import FIRST_SEED, archives, capture, create, hide_path, pattern, store_all, store_snapshots

import rayrdma
from rayrdma.actors.replicated.steps import step as step_module

SOURCE = Path(__file__).with_name("laundry.py").read_text()
POOL = "rayrdma.pool.laundry"
MB = 1 << 20
SETTLE_S = 2
THIRTY_YEARS_S = 1e9
CALLS_UNTIL_UNCHECKED = 20


def load_laundry(source=SOURCE):
    """Import the actors' module under a relative path, because stored code and tracebacks name their files."""
    Path("laundry.py").write_text(source)
    module = sys.modules["laundry"] = module_from_spec(spec_from_file_location("laundry", "laundry.py"))
    hide_path(module)
    exec(compile(source, module.__file__, "exec"), vars(module))
    return module


def hide_library_paths():
    """Keep directories out of the code of the library functions that the stored frames wait in."""
    for function in asyncio.Event.wait, asyncio.Queue.get, step_module.awaited_step:
        path = f"{function.__module__.replace('.', '/')}.py"
        function.__code__ = function.__code__.replace(co_filename=path)
    step_module.__file__ = step_module.awaited_step.__code__.co_filename


def phases(*names):
    """Yield "before" and "after", and store these actors' snapshots in between."""
    yield "before"
    store_snapshots(*names)
    yield "after"


def with_id(method, call_id):
    return method.options(call_id=call_id, keep_seconds=THIRTY_YEARS_S)


def acknowledge(scenario, values):
    archives[scenario]["acknowledged.json"] = json.dumps(values, indent=1).encode()


def store_steps(cluster):
    laundry = load_laundry()
    actors = {name: create(laundry.Laundry, name) for name in ("tail", "frames")}
    for phase in phases(*actors):
        for actor in actors.values():
            for step in "dry", "wash":
                actor.await_step.remote(step, f"slow {phase}")
            time.sleep(SETTLE_S)
            for item in phase, f"torn {phase}":
                actor.wash(item)
                actor.await_step("dry", item)
                actor.await_step("wash", item)
        if phase == "before":
            actors["frames"].log_state()
    capture(cluster, "steps", *actors)


def store_call_ids(cluster):
    laundry = load_laundry()
    desk = create(laundry.Laundry, "desk")
    for phase in phases("desk"):
        with_id(desk.clean, f"finished {phase}")(phase)
        with suppress(laundry.Torn):
            with_id(desk.clean, f"failed {phase}")(f"torn {phase}")
        desk.clean.options(call_id=f"expired {phase}")(f"expired {phase}")
        for state in "waiting", "cancelled":
            with_id(desk.collect, f"{state} {phase}").remote(f"{state} {phase}")
            time.sleep(SETTLE_S)
        rayrdma.cancel_call(desk, f"cancelled {phase}")
        if phase == "before":
            desk.log_state()
    capture(cluster, "call-ids", "desk")


def store_upgrade(cluster):
    names = "upgraded-before", "upgraded-after"
    for name in names:
        press = create(load_laundry().Press, name)
        press.submit("towel")
        for item in "shirt", "slow coat":
            with_id(press.order, item).remote(item)
        time.sleep(SETTLE_S)
        if name == "upgraded-after":
            store_snapshots(name)
        press.upgrade(load_laundry(SOURCE.replace('"old ', '"new ')).Press, let_finish=True, restart=["fold"])
        if name == "upgraded-before":
            store_snapshots(name)
        press.submit("sheet")
        with_id(press.order, "scarf").remote("scarf")
        time.sleep(SETTLE_S)
    capture(cluster, "upgrade", *names)


def store_blobs(cluster):
    basket = create(load_laundry().Basket, "basket")
    basket.put("array", np.frombuffer(pattern(MB, 251), np.uint8).copy())
    basket.put("bytes", pattern(MB, 241))
    store_snapshots("basket")
    basket.put("same bytes", pattern(MB, 241))
    basket.put("reference", ray.put(np.frombuffer(pattern(MB, 239), np.uint8)))
    basket.put_reversed("step", "bytes")
    basket.increase("array")
    capture(cluster, "blobs", "basket")


def store_primitives(cluster):
    count, settings, jobs = rayrdma.Counter("count"), rayrdma.Dict("settings"), rayrdma.Queue(name="jobs")
    plans = rayrdma.Agreement("plans")
    locks = {phase: rayrdma.Lock(f"lock {phase}", lease=30) for phase in ("before", "after")}
    tokens = {}
    for phase in phases("rayrdma.pool.default"):
        count.add(5, once=phase)
        settings[phase] = {"rate": 0.5}
        plans.agree(phase, f"plan {phase}")
        jobs.put(phase)
        tokens[phase] = locks[phase].acquire()
    capture(cluster, "primitives", "rayrdma.pool.default")
    acknowledge("primitives", tokens)


def keep_values(actor, other):
    """Make calls whose values a replay must reproduce, and then one that an atomic actor rolls back."""
    actor.draw()
    actor.keep_refusal(other)
    with suppress(sys.modules["laundry"].Torn):
        actor.fail()


def store_values(cluster):
    laundry = load_laundry()
    other = create(laundry.Rows, "other")
    actors = {
        "plain": create(laundry.Rows, "plain"),
        "atomic": create(laundry.Rows, "atomic", atomic=True),
        "pooled": create(laundry.Rows, "pooled", atomic=True, pool="laundry"),
        "waiting": create(laundry.Laundry, "waiting"),
    }
    names = "plain", "atomic", POOL, "waiting"
    with_id(actors["waiting"].collect, "shirt").remote("shirt")  # from now on, its snapshots have a tail
    time.sleep(SETTLE_S)
    for _ in phases(*names):
        actors["waiting"].keep_async_refusal()
        for actor in actors.values():
            keep_values(actor, other)
    capture(cluster, "values", *names)
    acknowledge("values", {name: actor.all() for name, actor in actors.items()})


def store_unpicklable(cluster):
    laundry = load_laundry()
    other = create(laundry.Rows, "other")
    actors = {name: create(laundry.Rows, name, atomic=name == "atomic") for name in ("atomic", "plain")}
    for name, actor in actors.items():
        for _ in range(CALLS_UNTIL_UNCHECKED):  # a checked call could not store the value
            actor.hold(is_picklable=True)
        keep_values(actor, other)
        actor.hold(is_picklable=False, other=other)
        for _ in range(4):  # each replica of a plain actor first restarts, in order to build a history
            store_snapshots(name)
            time.sleep(5 * SETTLE_S)
    # The repair logs the whole state, which would hide a wrong replay of the history. So there are two archives.
    capture(cluster, "unpicklable", *actors)
    acknowledge("unpicklable", {name: actor.all() for name, actor in actors.items()})
    for actor in actors.values():
        actor.hold(is_picklable=True)
        actor.wash("after")
        keep_values(actor, other)
    capture(cluster, "repaired", *actors)
    acknowledge("repaired", {name: actor.all() for name, actor in actors.items()})


def store_second_epoch(cluster):
    desk = create(load_laundry().Laundry, "desk")
    with_id(desk.collect, "shirt").remote("shirt")  # this call outlives the restore, and keeps the tail
    desk.wait_for_cancellation.remote()
    time.sleep(SETTLE_S)
    for phase in "before", "after":
        desk.wash(phase)
        desk.keep_async_refusal()
        if phase == "before":
            cluster.restart()
    capture(cluster, "second-epoch", "desk")
    acknowledge("second-epoch", desk.all())


SCENARIOS = {
    "steps": store_steps,
    "call-ids": store_call_ids,
    "upgrade": store_upgrade,
    "blobs": store_blobs,
    "primitives": store_primitives,
    "values": store_values,
    "unpicklable": store_unpicklable,
    "second-epoch": store_second_epoch,
}

if __name__ == "__main__":
    os.environ["LAUNDRY_IS_STORING"] = "1"
    hide_library_paths()
    store_all(SCENARIOS, first_seed=2 * FIRST_SEED)
