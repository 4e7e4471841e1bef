"""What ``make test-verbs`` runs: tests over verbs on a stub of a device, in guests that have one, and on two guests.

An emulated processor takes twenty times as long. So guests carry out only what needs a device or another host:
processes that race each other for a memory, are stopped and killed, keys that the device has to refuse, a cable that is
pulled. What one process shows by itself runs on `tests.transports.verbs.stub`. With ``ALL=1`` all of it runs on the
device.
"""

from __future__ import annotations

import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.transports.verbs.pyverbs_link import DEBIAN, check
from tests.guest import GuestError, Unavailable, build, compiled, run, uml
from tests.suites.report import note_skip


def _files(folder: str, *names: str) -> list[str]:
    return [f"tests/{folder}/test_{name}.py" for name in names]


IN_ONE_PROCESS = _files(
    "transports/verbs",
    *("agent", "agent_mutants", "cards", "connection_mutants", "doubt", "durable", "fan", "forks", "hardware"),
    *("keys", "moments", "overtaken", "preparation", "same_answers", "schedules", "strangers"),
)
ON_A_STUB = ["-p", "tests.transports.verbs.stub", *IN_ONE_PROCESS]
SEED_SPACING = 1000
"""A test's schedules count up from the seed, so adjacent seeds would repeat most of them."""
SMOKE = ["tests/transports/verbs/test_log.py::test_nothing_that_was_answered_is_lost_with_a_leader[3-1]"]
"""What CI runs on the device: a log whose leader is killed, and whose next leader revokes its permission."""
ESSENTIAL = [
    *_files("transports/parity", "values", "permission", "failures", "races"),
    "tests/transports/verbs/test_races.py::test_a_race_tells_when_a_revocation_is_none",
    "tests/transports/verbs/test_races.py::test_no_write_lands_after_its_revocation[1000]",
    *_files("transports/verbs", "torn", "keys", "device", "transport_choice"),
    "tests/transports/verbs/test_durable.py::test_the_connection_test_can_be_repeated",
    "tests/transports/verbs/test_durable.py::test_the_connection_test_rejects_a_device_that_accepts_a_revoked_write",
    "tests/transports/verbs/test_stopped.py::test_a_write_in_flight_to_a_memory_that_is_killed_becomes_unknown[slots-1-REGISTRATION]",
    "tests/transports/verbs/test_crashes.py::test_leaders_are_killed_right_after_they_posted_an_operation[0]",
    *SMOKE,
    *_files("transports/verbs", "replicas"),
]
RAY = _files("transports/verbs", "ray")
RACES = [*_files("transports/verbs", "races", "log"), *_files("transports/parity", "races")]
"""These need two processors. On one, the log test with five replicas takes about as long as its time limit."""
REST = [
    "tests/transports/verbs",
    "tests/transports/parity",
    *(f"--ignore={file}" for file in (*RAY, *RACES, "tests/transports/verbs/on_ray")),
]
_ACTORS = "tests/framework"
ACTOR_PARTS = {
    "subset": [
        *("-p", "tests.transports.verbs.on_ray.everywhere", "tests/transports/verbs/on_ray/test_features.py"),
        *(
            f"{_ACTORS}/api/test_replicated.py::test_{name}"
            for name in ("it_is_used_as_a_ray_actor", "cancelled_calls_hold_up_nothing")
        ),
        *(f"{_ACTORS}/primitives/test_primitives.py::test_{name}" for name in ("dict", "a_lock_is_handed_to_a_task")),
        f"{_ACTORS}/primitives/test_group.py::test_they_agree_whoever_is_killed",
        f"{_ACTORS}/primitives/test_group.py::test_they_run_any_protocol[protected-memory-paxos]",
        f"{_ACTORS}/caller/sessions/test_waits.py::test_who_gave_up_waiting_gets_nothing_and_holds_up_nobody",
        f"{_ACTORS}/services/test_message_delivery.py::test_messages_outlive_their_dispatcher_and_their_receivers_leader",
    ],
    "kills": _files("transports/verbs", "replicas", "replica_limits"),
    "nodes": ["tests/transports/verbs/on_ray/test_nodes.py"],
}
"""The tests of replicated actors over verbs. The subset shares one Ray. They need the speed of User-Mode Linux."""
INSIDE = (
    "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 python -m pytest -p pytest_timeout -p tests.guest.early_failures"
    " -o timeout=900 -m verbs"
)
INSIDE_LIMIT = 60 * 60.0
"""Seconds for all tests inside a guest."""


def actors(parts: list[str]) -> int:
    """Run parts of `ACTOR_PARTS`, each in a guest of its own, up to the first that fails. Return its exit status."""
    try:
        uml.kernel(make=True)
    except Unavailable as problem:
        note_skip("the actors over verbs", str(problem))
        return 0
    for part in parts:
        print(f"actors over verbs: {part}", flush=True)
        with run.boot(uml=True, unhurried=part != "kills", memory=8 * 1024, echo=sys.stdout.buffer) as guest:
            options = "-m '' -o timeout=1800 -o faulthandler_timeout=1700 --durations 0 -v"
            line = f"RAYRDMA_KILLS=100 {INSIDE} {options} {shlex.join(ACTOR_PARTS[part])}"
            if status := guest.run(line, INSIDE_LIMIT):
                return status
    return 0


def main(everything: bool) -> int:
    """Run them, up to the first part that fails; its exit status.

    Raises:
        GuestError: the guest could not be built.
    """
    with _here("on a stub", *ON_A_STUB) as on_a_stub:
        if not _build_guest():
            return on_a_stub()
        if status := on_a_stub():
            return status
    return _everything() if everything else _essential()


def stub(seeds: int) -> int:
    """Run the tests on the stub once for each of ``seeds`` seeds, even after a failure. Return the exit status."""
    failed = []
    for seed in range(0, seeds * SEED_SPACING, SEED_SPACING):
        with _here(f"on a stub, with --seed {seed}", "--seed", str(seed), *ON_A_STUB) as wait:
            if wait():
                failed.append(seed)
    print(f"{seeds - len(failed)} of {seeds} seeds passed", *(f"--seed {seed} failed" for seed in failed), sep="; ")
    return int(bool(failed))


def smoke() -> int:
    """Run `SMOKE` in a guest, and return its exit status."""
    if not _build_guest():
        return 0
    with _begun("in a guest", SMOKE) as inside:
        return inside()


def _build_guest() -> bool:
    """Build the guest's image. Report a skip and return False if this host cannot run one."""
    try:
        check(build.image().layer / DEBIAN.relative_to("/"))
    except Unavailable as problem:
        note_skip("the tests in guests", str(problem))
        return False
    except EnvironmentProblem as problem:
        raise GuestError(str(problem)) from None
    return True


def _essential() -> int:
    with (
        _begun("in a guest", [*ESSENTIAL, "-k", "not flags"]) as inside,
        _here("on two guests", "-m", "guests", "-k", "operations", *_files("guest", "two_hosts")) as outside,
    ):
        return inside() or outside()


def _everything() -> int:
    # Ray gives its own parts fifteen seconds to come up, whatever it is told: its guest has a slow clock.
    with _begun("in a guest with a slow clock", RAY, unhurried=True) as ray:
        # Two processors of a guest wait for each other, and each for a processor here, of which Ray's has one.
        with _begun("in a guest", REST, cpus=1) as rest:
            status = rest()
        with _here("on two guests", "-m", "guests", "tests/guest") as outside:
            if status := status or outside() or ray():
                return status
    with _begun("in a guest with two processors", RACES) as races:
        return races()


@contextmanager
def _here(where: str, *arguments: str) -> Iterator[Callable[[], int]]:
    """Tests that run on this machine, and what waits for their end and returns their status. They do not outlive us."""
    print(f"verbs tests {where}", flush=True)
    command = ["setpriv", "--pdeathsig", "KILL", sys.executable, "-m", "pytest", "-p", "no:xdist", *arguments]
    with subprocess.Popen(command) as running:
        try:
            yield running.wait
        finally:
            running.kill()


@contextmanager
def _begun(where: str, tests: list[str], *, cpus: int = 2, unhurried: bool = False) -> Iterator[Callable[[], int]]:
    """Tests that run inside a guest, and what waits for their end and returns their status.

    An ``unhurried`` guest runs beside others: what its tests say is printed when they are done.
    """
    print(f"verbs tests {where}", flush=True)
    compiled.collect(tests)
    echo = None if unhurried else sys.stdout.buffer
    with run.boot(cpus=cpus, unhurried=unhurried, memory=6 * 1024, echo=echo) as guest:
        guest.start(f"{INSIDE} {shlex.join(tests)}")

        def end() -> int:
            status = guest.wait(INSIDE_LIMIT)
            if echo is None:
                print(guest.output(), end="", flush=True)
            return status

        yield end
