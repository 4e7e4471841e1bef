"""Messages between real objects, and to functions and actors of Ray."""

import importlib
import os
import random
import signal
import time

import pytest
import ray

import rayrdma
from rayrdma.cli import main
from rayrdma.framework.caller.refs.ray_actors import gateways_of
from rayrdma.framework.services.destinations import PROBE_VALID_S
from tests.framework.relay import Relay
from tests.kills.message_kills import MessageKills
from tests.leftovers import wait_for
from tests.simulated import restart_cluster

Single = rayrdma.replicated(replicas=1)(Relay)


def heard(relay, count):
    return wait_for(lambda: relay.heard(count), f"{count} notes")


def trouble(relay):
    return wait_for(
        lambda: "".join(why for *_, why in relay.status().messages.receivers if "failed" in why), "a try that fails"
    )


@pytest.fixture
def relay(request):
    request.getfixturevalue("on_ray" if request.node.get_closest_marker("live") else "clean_world")
    relay = Single.options(name="relay").remote()
    yield relay
    relay.stop(delete=True)


def test_a_name_is_waited_for_and_a_handle_means_one_object(relay, capfd):
    relay.tell("later", "note", "by name")
    assert "there is no replicated actor 'later'" in trouble(relay)
    assert main(["status", "relay"]) == 0
    assert "1 for 'later'; try" in capfd.readouterr().out
    first = Single.options(name="later").remote()
    assert (heard(relay, 1), first.heard()) == ([1], ["by name"])
    relay.tell(first, "typo")
    assert heard(relay, 2)[1] == "AttributeError"
    first.stop(delete=True)
    second = Single.options(name="later").remote()
    relay.tell(first, "note", "for the first one")
    assert (heard(relay, 3)[2], second.heard()) == ("ActorStopped", [])
    second.stop(delete=True)


def test_a_message_waits_until_its_receiver_has_room(relay):
    full = rayrdma.replicated(replicas=1, state_bytes=10_000)(Relay).remote()
    full.note(bytes(7_000))
    relay.tell(full, "note", "x" * 7_000)
    assert "the state would take" in trouble(relay)
    full.clear()
    relay.tell(full, "lock")
    relay.tell(full, "note", "what is refused for good holds up nothing")
    assert heard(relay, 3) == [1, "UsageError", 2]
    full.stop(delete=True)


def test_a_ready_made_object_gets_messages_from_a_process_that_has_joined(relay):
    jobs = rayrdma.Queue(maxsize=1, name="jobs")
    with relay.join(leads=True) as local:
        wait_for(lambda: local.status().leads, "this process to lead")
        for job in range(3):
            local.tell(jobs, "put", job, after=0.01)
        heard(relay, 3)
    assert jobs.get_nowait_batch(3) == [0, 1, 2]
    with pytest.raises(
        rayrdma.UsageError, match=r"Queue\.get cannot be used in send\(\) or transaction\(\)\. Supported methods: put"
    ):
        relay.tell(jobs, "get")
    relay.tell("jobs", "put", "by name")
    assert (heard(relay, 4)[3], jobs.empty()) == ("UsageError", True)
    jobs.stop(delete=True)


@pytest.mark.live
@pytest.mark.versions
@pytest.mark.slow
def test_ray_gets_a_message_again_with_the_same_number(relay, tmp_path):
    @ray.remote(num_cpus=0)
    def die_once(folder, number):
        if not (folder / str(number)).exists():
            (folder / str(number)).touch()
            os.kill(os.getpid(), signal.SIGKILL)
        return "again"

    @ray.remote(num_cpus=0)
    class Plain:
        def invert(self, value, number):
            return 1 / value

    relay.tell(die_once, "", tmp_path)
    assert (heard(relay, 1), len([*tmp_path.iterdir()])) == (["again"], 1)
    actor = Plain.options(name="plain", lifetime="detached").remote()
    for value in 2, 0:
        relay.tell(actor, "invert", value)
    heard(relay, 3)
    ray.kill(actor)
    relay.tell(actor, "invert", 1)
    assert heard(relay, 4)[1:] == [0.5, "ZeroDivisionError", "ActorDiedError"]


def crashing(**options):
    @ray.remote(num_cpus=0, **options)
    def crash(folder, number):
        (folder / str(os.getpid())).touch()
        os._exit(1)

    return crash


@pytest.mark.live
@pytest.mark.slow
def test_an_explicit_max_retries_makes_a_crash_the_result(relay, tmp_path):
    relay.tell(crashing(max_retries=1), "", tmp_path)
    assert (heard(relay, 1), len([*tmp_path.iterdir()])) == (["WorkerCrashedError"], 2)


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize("callee", ["task", "actor"])
def test_a_message_that_kills_its_worker_can_be_cancelled(relay, tmp_path, callee, request):
    @ray.remote(num_cpus=0, max_restarts=-1)
    class Crashing:
        def crash(self, number):
            os._exit(1)

    if callee == "task":
        name = relay.tell(crashing(), "", tmp_path)
    else:
        actor = Crashing.options(name="crashing", lifetime="detached").remote()
        request.addfinalizer(lambda: ray.kill(actor))
        name = relay.tell(actor, "crash")
    wait_for(lambda: "message delivery to" in repr(relay.status().failures), "the failure to be reported")
    expected = [] if relay.cancel(name) else ["TaskCancelledError"]  # False: a retry was running
    wait_for(lambda: not (status := relay.status()).messages.due and not status.failures, "the message to go")
    assert relay.heard() == expected


@pytest.mark.slow
@pytest.mark.live
def test_a_task_that_never_ends_is_stopped_when_its_message_is_cancelled(relay, tmp_path):
    @ray.remote(num_cpus=0, max_retries=-1)
    def work(folder, seconds, number):
        (folder / str(seconds)).touch()
        time.sleep(seconds)
        return seconds

    endless, queued, _ = [relay.tell(work, "", tmp_path, seconds) for seconds in (3600, 1, 0)]
    wait_for((tmp_path / "3600").exists, "the task to start")
    assert (relay.cancel(endless), relay.cancel(queued)) == (False, True)
    assert (heard(relay, 2), (tmp_path / "1").exists()) == (["TaskCancelledError", 0], False)


def test_a_message_for_a_receiver_that_is_missing_or_down_can_be_cancelled(relay, world):
    name = relay.tell("absent", "note", "never")
    trouble(relay)
    assert relay.cancel(name)
    receiver = Single.options(name="absent").remote()
    relay.tell("absent", "note", "first")
    heard(relay, 1)
    leader = world.kernel.processes[receiver.status().leader.pid]
    world.kernel.pause(leader)
    try:
        name = relay.tell("absent", "note", "while it is down", after=2 * PROBE_VALID_S)
        wait_for(lambda: relay.status().messages.due, "the message to fall due")
        assert relay.cancel(name)
    finally:
        world.kernel.resume(leader)
    relay.tell("absent", "note", "last")
    assert (heard(relay, 2), receiver.heard()) == ([1, 2], ["first", "last"])
    receiver.stop(delete=True)


@pytest.mark.slow
def test_cancel_says_which_messages_arrive_and_the_receiver_forgets_stopped_senders(relay):
    pooled, delivered = rayrdma.replicated(pool="senders")(Relay), []
    kept = pooled.remote()
    for round in range(30):
        sender = pooled.remote()
        names = {word: sender.tell(relay, "note", word) for word in range(10 * round, 10 * round + 10)}
        late = [word for word in reversed(names) if not sender.cancel(names[word])]
        wait_for(lambda sender=sender, late=late: sender.heard(len(late)) is not None, "the results")
        delivered += sorted(late)
        sender.stop(delete=True)
    assert relay.heard() == delivered
    relay.clear()
    gateway = next(iter(gateways_of("relay").values()))
    wait_for(lambda: len(ray.get(gateway.snapshot.remote())) < 1_000, "the receiver to forget its senders")
    kept.stop(delete=True)


@pytest.mark.slow
@pytest.mark.live
def test_an_exception_that_ray_can_not_bring_back_is_an_answer(relay):
    class Declined(Exception):
        def __init__(self, code, why):
            super().__init__(why)

    @ray.remote(num_cpus=0)
    def charge(number):
        raise Declined(402, "no money")

    relay.tell(charge, "")
    assert heard(relay, 1) == ["UnserializableException"]


@pytest.mark.slow
@pytest.mark.live
def test_a_message_brings_its_module_to_a_task_and_waits_while_a_ray_actor_lacks_it(on_ray, tmp_path, monkeypatch):
    @ray.remote(num_cpus=0)
    class Porter:
        def take(self, parcel, number):
            return "taken"

    (tmp_path / "parcels.py").write_text("class Parcel: pass")
    monkeypatch.syspath_prepend(tmp_path)
    parcel = importlib.import_module("parcels").Parcel()
    porter = Porter.remote()
    relay = Single.remote(parcel, porter)  # with which the module travels to the replica
    relay.tell(ray.remote(num_cpus=0)(lambda parcel, number: type(parcel).__name__), "", parcel)
    heard(relay, 1)
    relay.tell(1, "take", parcel)
    why, notes = trouble(relay), relay.heard()
    relay.stop(delete=True)
    ray.kill(porter)
    assert ("No module named 'parcels'" in why, notes) == (True, ["Parcel"])


@pytest.mark.slow
def test_the_next_cluster_has_what_messages_did_and_restores_their_receivers(clean_world, tmp_path):
    """Nothing else would be stored for an hour."""
    stored = rayrdma.replicated(replicas=1, storage_path=tmp_path, flush_seconds=3600)(Relay)
    receiver = stored.options(name="receiver").remote()
    sender = stored.options(name="sender").remote(receiver)
    sender.tell("absent", "note", "it has waited")
    sender.tell(0, "note", "before")
    heard(sender, 1)
    restart_cluster(clean_world)
    absent, sender = Single.options(name="absent").remote(), rayrdma.get_actor("sender", storage_path=tmp_path)
    assert (heard(sender, 2), absent.heard()) == ([1, 1], ["it has waited"])
    sender.tell(0, "note", "after")
    assert heard(sender, 3)[2] == 2
    assert rayrdma.get_actor("receiver").heard() == ["before", "after"]
    for name in "sender", "receiver", "absent":
        rayrdma.get_actor(name).stop(delete=True)


@pytest.mark.live
def test_messages_outlive_their_dispatcher_and_their_receivers_leader(on_ray):
    MessageKills().run("shm", 0, random.Random(0), kills=2)
