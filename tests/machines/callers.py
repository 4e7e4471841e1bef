"""A program on machine 0: an object is called on all machines while these are cut off, drained, killed and replaced.

Every caller writes down what it asks for, when, and what comes of it; the clock is the same on all three machines.
"""

from __future__ import annotations

import json
import random
import subprocess
import sys
import time
from itertools import count
from pathlib import Path
from typing import Any

import ray
from ray.exceptions import RayError, RayTaskError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

import rayrdma
from tests.leftovers import wait_for
from tests.machines.hosts import act, tell

OVER = "over"
TEXT_SECONDS = 0.5
"""For so long all callers use the same text."""
KEPT = 200
"""Texts. Nobody asks for one so old any more."""
DEATHS = 0.2
"""Of all faults, half of them after a drain; but machine 0 has Ray's head and can not be spared."""
CUT_SECONDS = 2.0
"""At most, for Ray must not take the machine for lost."""


class Texts:
    """The object."""

    def __init__(self) -> None:
        self.texts: dict[str, str] = {}

    def append(self, key: str, word: str) -> None:
        self.texts[key] = self.texts.get(key, "") + word
        if len(self.texts) > KEPT:
            del self.texts[next(iter(self.texts))]

    @rayrdma.read
    def read(self, key: str) -> str:
        return self.texts.get(key, "")


def make(storage_path: str = "") -> None:
    rayrdma.replicated(machines=3, storage_path=storage_path)(Texts).options(name="texts").remote()


def call(folder: Path, name: str) -> None:
    """Read and append until it is over."""
    texts, rng = rayrdma.get_actor("texts"), random.Random(name)
    with (folder / name).open("w", buffering=1) as file:

        def write(*what: Any) -> None:
            file.write(json.dumps([time.monotonic(), *what]) + "\n")

        for number in count():
            if (folder / OVER).exists() or (folder / f"{OVER}-{name}").exists():
                break
            key, word = str(int(time.monotonic() / TEXT_SECONDS)), f"{name}.{number} "
            name_of, args = ("read", [key]) if rng.random() < 0.5 else ("append", [key, word])
            method = getattr(texts, name_of)
            write(key, name_of, word if name_of == "append" else None)
            write(method(*args) if rng.random() < 0.5 else ray.get(method.remote(*args)))


def nodes(machine: int) -> set[str]:
    """Ray's names of it, as long as Ray takes it for alive: each life has another one."""
    address = f".{machine + 1}", f":{machine + 1}"
    return {node["NodeID"] for node in ray.nodes() if node["Alive"] and node["NodeManagerAddress"].endswith(address)}


def on(machine: int) -> dict[str, Any]:
    """Where a task is to be."""
    (node,) = nodes(machine)
    return {"scheduling_strategy": NodeAffinitySchedulingStrategy(node, soft=False)}


def drain(machine: int) -> None:
    """Tell Ray that it will go away, and wait until the object has left it."""
    (node,) = nodes(machine)
    reason = ["--reason", "DRAIN_NODE_REASON_PREEMPTION", "--reason-message", "a test"]
    subprocess.run(["ray", "drain-node", "--node-id", node, *reason], check=True, stdout=subprocess.DEVNULL)
    texts = rayrdma.get_actor("texts")
    wait_for(lambda: not any(there.endswith(f".{machine + 1}") for there in texts.status().machines), "it to move", 120)


def look_after(calls: list[Any], seconds: float | None) -> None:
    """Wait for callers, and raise what went wrong in one; that some were killed is no fault."""
    for ended in ray.wait(calls, num_returns=len(calls), timeout=seconds)[0]:
        try:
            ray.get(ended)
        except RayTaskError:
            raise
        except RayError:
            calls.remove(ended)


def main(folder: Path, faults: int, seed: str, storage_path: str) -> None:
    ray.init(log_to_driver=False, logging_level="error")
    rng, caller = random.Random(seed), ray.remote(num_cpus=0, max_retries=0)(call)
    ray.get(ray.remote(num_cpus=0)(make).options(**on(1)).remote(storage_path))
    texts = rayrdma.get_actor("texts")
    names = ["0", "1", "2"]
    calls = [caller.options(**on(machine)).remote(folder, name) for machine, name in enumerate(names)]
    for number in range(faults):
        while not all((folder / name).exists() for name in names):  # one is still looking for the object
            look_after(calls, 0.1)
        time.sleep(rng.uniform(0, CUT_SECONDS))
        machine = rng.randrange(3)
        dies = machine > 0 and rng.random() < DEATHS * 3 / 2
        fault = rng.choice(("kill", "drain")) if dies else rng.choice(("cut", "cut-in", "cut-out"))
        before = nodes(machine)
        tell([time.monotonic(), fault, machine])
        if fault == "drain":
            drain(machine)
            time.sleep(rng.uniform(0, 2 * CUT_SECONDS))  # its caller goes on meanwhile
        act(f"{'kill' if dies else fault} {machine}")
        if dies:
            act(f"join {machine}")
            while before & nodes(machine) or not (status := texts.status()).whole:
                look_after(calls, 0.1)
            wait_for(lambda: len(texts.status().replicas) == 3, f"three replicas, and not {status.replicas}")
            names.append(f"{machine}-{number}")
            calls.append(caller.options(**on(machine)).remote(folder, names[-1]))
        else:
            time.sleep(rng.uniform(0, CUT_SECONDS))
            act("heal")
    (folder / OVER).touch()
    look_after(calls, None)
    texts.stop(delete=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3], sys.argv[4])
