"""Large values have the same guarantees as small ones, and leave nothing behind."""

import asyncio
import os
import time
from collections import deque

import numpy as np
import pytest
import ray

import rayrdma
from rayrdma.framework.core.consensus import leader
from rayrdma.framework.core.executor.follower_trials import FollowerTrials
from rayrdma.framework.persistence import backups
from rayrdma.testing.replicas import Replicas
from rayrdma.transports.blobs.blob import id_of
from tests.simulated import restart_cluster

MB = 1_000_000
on_any_nodes = pytest.mark.parametrize("nodes", [pytest.param(n, marks=pytest.mark.world(nodes=n)) for n in (1, 3)])


class Buffer:
    def __init__(self):
        self.samples = deque(maxlen=3)

    def add(self, sample):
        self.samples.append(sample)

    def pass_on(self, other, numbers):
        other.add(len(numbers))

    def add_halves(self, sample):
        sample += 1
        self.samples.extend([sample, sample[: len(sample) // 2]])

    def bump(self, fails=False):
        self.samples[-1] += 1
        if fails:
            raise KeyError
        return self.samples[-1]

    @rayrdma.read
    def all(self):
        return [*self.samples]


class WaitingBuffer(Buffer):
    async def echo(self, sample):
        await asyncio.sleep(3)
        return sample


class Frontier:
    def __init__(self, padding=0):
        self.todo, self.padding = set(), np.zeros(padding, np.uint8)

    def add(self, count):
        self.todo.update(f"https://site.invalid/page/{n:08}" for n in range(count))

    def take(self):
        return self.todo.pop()

    def size(self):
        return len(self.todo)

    def take_if(self, wanted):
        return wanted and self.todo.pop()

    def keep(self, create):
        self.kept = create()

    def write(self, path, words):
        with open(path, "a") as file:
            file.write(f"{words}\n")

    @rayrdma.by_state
    def declared(self, path, words):
        self.write(path, words)


class Unloadable:
    def __reduce__(self):
        return int, ("not a number",)


def sample(value, size=MB // 2):
    return np.full(size, value, np.uint8)


def values(buffer):
    return [np.unique(each).tolist() for each in buffer.all()]


def stored(world, cls, *args, **options):
    return rayrdma.replicated(storage_path=world.disk.path, **options)(cls).options(name="it").remote(*args)


def restored(world):
    restart_cluster(world)
    return rayrdma.get_actor("it", storage_path=world.disk.path)


def kill_leader(actor):
    os.kill(actor.status().leader.pid, 9)


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"pool": "pool"}, {"atomic": True}], ids=str)
def test_a_method_may_change_its_argument_and_keep_two_views_of_it(world, options):
    buffer, given = stored(world, Buffer, **options), sample(1)
    buffer.add_halves(given)
    buffer.add_halves(given)
    result = buffer.bump.remote()
    ray.get(result)[:] = 0
    assert (given.max(), ray.get(result).min()) == (1, 3)
    with pytest.raises(KeyError):
        buffer.bump(fails=True)
    kill_leader(buffer)
    buffer.bump()
    buffer = restored(world)
    buffer.bump()
    last = 5 if options.get("atomic") else 6
    assert values(buffer) == [[2], [2, last], [last]]
    assert not buffer.status().nondeterministic


@pytest.mark.slow
def test_a_waiting_call_keeps_its_argument_through_snapshots_and_failovers(world):
    buffer = rayrdma.replicated(WaitingBuffer).remote()
    echo = buffer.echo.remote(sample(7))
    for value in range(300):
        buffer.add(value)
    for replica in buffer.status().replicas.values():
        os.kill(replica.pid, 9)
    assert (ray.get(echo) == sample(7)).all()


@pytest.mark.slow
@on_any_nodes
def test_each_node_keeps_a_bounded_number_of_blobs(world, nodes):
    world.linker.patch(leader, "MAX_RING_BLOB_BYTES", 0)  # the ring then has room for 32 samples
    replicas, buffer = Replicas(world), rayrdma.replicated(Buffer).remote()
    for value in range(250):
        buffer.add(sample(value))
        assert buffer.bump()[0] == value + 1
        if value == 100:
            world.kernel.kill(world.kernel.processes[buffer.status().leader.pid])
        time.sleep(0.02)
    time.sleep(15)
    counts = [len(os.listdir(replica.log_dir.blobs.path)) for _, replica in replicas]
    assert 3 <= min(counts) <= max(counts) < 70


@pytest.mark.slow
@pytest.mark.world(nodes=3)
def test_an_acknowledged_value_survives_the_node_of_its_leader(world):
    buffer = rayrdma.replicated(Buffer).remote()
    time.sleep(3)
    while (process := world.kernel.processes[buffer.status().leader.pid]).node is world.kernel.nodes[0]:
        world.kernel.kill(process)
        buffer.add(sample(1))
    buffer.add(sample(9, 5 * MB))
    world.lose_node(process.node)
    assert values(buffer)[-1] == [9]


@pytest.mark.sampled
@on_any_nodes
def test_a_value_that_fits_on_no_majority_is_refused(world, nodes):
    replicas, buffer = Replicas(world), rayrdma.replicated(Buffer).remote()
    buffer.add(sample(1))
    time.sleep(3)
    for node in world.kernel.nodes[-2:]:
        world.host.fill_shared_memory(node)
    with pytest.raises(rayrdma.EnvironmentProblem, match=r"was not executed: /dev/shm is full on node-.; free some"):
        buffer.add(sample(2))
    assert values(buffer) == [[1]]
    time.sleep(0.1)
    assert not [pin for _, each in replicas for pin in each.log_dir.path.glob(f"pins/*/{id_of(sample(2))}")]
    for node in world.kernel.nodes:
        world.host.fill_shared_memory(node, False)
    time.sleep(2)
    buffer.add(sample(3))
    assert values(buffer) == [[1], [3]]


@pytest.mark.slow
def test_a_call_waits_while_the_disk_has_no_room_for_its_value(world):
    buffer = stored(world, Buffer)
    buffer.add(sample(0))
    world.disk.full = True
    added = buffer.add.remote(sample(1, 5 * MB))
    assert not ray.wait([added], timeout=3)[0]
    world.disk.full = False
    ray.get(added)
    assert values(restored(world)) == [[0], [1]]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "size", "pool"), [("write", 2 * MB, None), ("write", 2 * MB, "pool"), ("declared", 17 * MB, None)]
)
def test_an_effect_happens_once_at_any_size(world, tmp_path, caplog, method, size, pool):
    logbook, path = stored(world, Frontier, size, pool=pool), tmp_path / "logbook"
    for words in "calm", "fog", "land":
        getattr(logbook, method)(str(path), words)
    time.sleep(0.5)
    assert logbook.status().copied_bytes == {f"Frontier.{method}": pytest.approx(size, rel=0.01)}
    assert caplog.text.count(f"each call of Frontier.{method} pickles {size // MB}.0 MB of state") == 1
    assert restored(world).size() == 0
    assert path.read_text().split() == ["calm", "fog", "land"]


@pytest.mark.slow
@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_large_set_hands_out_each_element_once(world, pool):
    frontier = stored(world, Frontier, pool=pool)
    with pytest.raises(KeyError):
        frontier.take()
    frontier.add(60_000)
    taken = {frontier.take() for _ in range(3)}
    time.sleep(2)
    assert [*frontier.status().nondeterministic] == ["Frontier.take"]
    kill_leader(frontier)
    taken |= {frontier.take() for _ in range(3)}
    frontier = restored(world)
    taken |= {frontier.take() for _ in range(3)}
    assert (len(taken), frontier.size()) == (9, 60_000 - 9)


@pytest.mark.slow
def test_a_new_leader_does_not_repeat_the_trial_of_a_large_state(world):
    frontier, trials, try_call = rayrdma.replicated(Frontier).remote(9 * MB), [], FollowerTrials.replay
    frontier.add(10)
    time.sleep(3)
    world.linker.patch(FollowerTrials, "replay", lambda *args: trials.append(1) or try_call(*args))
    for _ in range(4):
        frontier.size()
    time.sleep(2)
    assert len(trials) == 2  # one on each follower
    kill_leader(frontier)
    assert ({frontier.size() for _ in range(4)}, len(trials)) == ({10}, 2)


@pytest.mark.slow
@pytest.mark.world(nodes=3)
def test_a_value_is_refused_if_one_node_is_full_and_another_is_lost(world):
    buffer = rayrdma.replicated(Buffer).remote()
    buffer.add(sample(1))
    time.sleep(3)
    world.lose_node(world.kernel.nodes[1])
    buffer.add(0)
    world.host.fill_shared_memory(world.kernel.nodes[2])
    with pytest.raises(rayrdma.EnvironmentProblem, match="was not executed: /dev/shm is full on node-2"):
        buffer.add.options(timeout=20)(sample(2))


def test_a_pooled_handle_is_found_in_large_arguments(world):
    first, second = (rayrdma.replicated(pool="pool")(Buffer).remote() for _ in range(2))
    first.pass_on(second, [*map(float, range(40_000))])
    assert second.all() == [40_000]


def test_a_backup_is_restored_after_the_original_blobs_are_gone(world, tmp_path):
    buffer = stored(world, Buffer)
    buffer.add(sample(4))
    backups.back_up(world.disk.path, "it", tmp_path / "backup")
    buffer.stop(delete=True)
    backups.restore(world.disk.path, "copy", tmp_path / "backup")
    (restored,) = rayrdma.get_actor("copy", storage_path=world.disk.path).all()
    assert np.array_equal(restored, sample(4))


@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_call_that_leaves_the_set_alone_is_not_the_last_one_to_be_tried(world, pool):
    frontier = rayrdma.replicated(pool=pool)(Frontier).remote(2 * MB)
    frontier.add(100)
    for wanted in False, True:
        frontier.take_if(wanted)
    time.sleep(2)
    assert [*frontier.status().nondeterministic] == ["Frontier.take_if"]


@pytest.mark.slow
def test_a_sample_of_a_huge_state_checks_only_that_it_can_be_pickled(world):
    frontier = rayrdma.replicated(replicas=1)(Frontier).remote(17 * MB)
    frontier.add(10)
    with pytest.raises(rayrdma.UsageError, match=r"Frontier\.kept cannot be copied"):
        frontier.keep(lambda: (each for each in "ab"))
    frontier.keep(Unloadable)
    assert frontier.size.options(timeout=1)() == 10
    frontier.keep(int)
