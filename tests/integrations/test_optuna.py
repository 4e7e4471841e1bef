"""`JournalBackend` in a simulated cluster."""

import pickle
import subprocess
import sys
from functools import partial

import optuna
import pytest
from optuna.storages import JournalStorage
from optuna.trial import TrialState

import rayrdma
from rayrdma.integrations.journal_state import START, Journal
from rayrdma.integrations.optuna import PAGE_BYTES, JournalBackend


def parabola(trial):
    return (trial.suggest_float("x", -10, 10) - 2) ** 2


def open_study(**options):
    storage = JournalStorage(JournalBackend("journal", **options))
    sampler = optuna.samplers.RandomSampler(seed=0)
    return optuna.create_study(study_name="study", storage=storage, sampler=sampler, load_if_exists=True)


def numbered(count, padding=0):
    return [{"number": number, "padding": "x" * padding} for number in range(count)]


@pytest.mark.slow
@pytest.mark.parametrize("pool", [None, "studies"])
def test_a_study_survives_a_restart_of_the_cluster(simulated_cluster, pool):
    study = open_study(pool=pool)
    study.optimize(parabola, n_trials=5)
    unfinished = study.ask()
    trials, pickled = study.trials, pickle.dumps(study)
    simulated_cluster.restart()
    assert open_study(pool=pool).trials == pickle.loads(pickled).trials == study.trials == trials
    open_study(pool=pool).tell(unfinished.number, state=TrialState.FAIL)
    study.optimize(parabola, n_trials=2)
    assert [trial.state.name for trial in study.trials] == ["COMPLETE"] * 5 + ["FAIL"] + ["COMPLETE"] * 2


@pytest.mark.slow
@pytest.mark.simulated_cluster(seeds=3, faults=True, nodes=3)
def test_workers_share_a_study(simulated_cluster):
    study = open_study()

    def work(worker):
        copy = pickle.loads(pickle.dumps(study))
        for _ in range(5):
            copy.tell(copy.ask(), worker)

    simulated_cluster.run(*(partial(work, worker) for worker in range(4)))
    assert sorted(trial.value for trial in study.trials) == sorted([*range(4)] * 5)


@pytest.mark.slow
@pytest.mark.simulated_cluster(seeds=3, faults=True)
def test_concurrent_batches_are_appended_whole_and_once(simulated_cluster):
    backend = JournalBackend("journal")

    def write(writer):
        for batch in range(5):  # each batch is larger than an entry of the log
            backend.append_logs([{"batch": [writer, batch], **log} for log in numbered(3, padding=30_000)])

    def read():
        for _ in range(5):
            assert len(list(backend.read_logs(0))) % 3 == 0
            simulated_cluster.kill_leader(backend)

    simulated_cluster.run(read, *(partial(write, writer) for writer in range(3)))
    logs = list(backend.read_logs(0))
    batches = [log["batch"] for log in logs[::3]]
    assert sorted(batches) == [[writer, batch] for writer in range(3) for batch in range(5)]
    assert [(log["batch"], log["number"]) for log in logs] == [(batch, n) for batch in batches for n in range(3)]


def test_a_page_is_bounded_unless_one_record_is_larger():
    journal = Journal()
    journal.append(b"a\nb\nc\nlonger\nd\n", START)
    pages = [journal.page(first, 4, START)[0] for first in range(7)]
    assert pages == [b"a\nb\n", b"b\nc\n", b"c\n", b"longer\n", b"d\n", b"", b""]


def test_a_long_journal_is_read_from_any_record(simulated_cluster):
    backend = JournalBackend("journal")
    logs = [*numbered(300, padding=2000), *numbered(1, padding=4 * PAGE_BYTES), {"text": "a\nb\r\u2028\udcfc"}]
    backend.append_logs([])
    assert list(backend.read_logs(0)) == []
    backend.append_logs(logs)
    for first in (0, 1, 299, 300, 301, 302, 1000):
        assert list(backend.read_logs(first)) == logs[first:]
    assert "records=302" in repr(backend)


def test_a_read_omits_what_is_appended_meanwhile(simulated_cluster):
    backend = JournalBackend("journal")
    backend.append_logs(numbered(3, padding=PAGE_BYTES // 3))  # the second page has room for one more record
    for number, log in enumerate(backend.read_logs(0)):
        assert number < 3
        backend.append_logs([log])


def test_a_batch_with_a_bad_record_appends_nothing(simulated_cluster):
    backend = JournalBackend("journal")
    with pytest.raises(TypeError, match="type set is not JSON serializable; convert the value"):
        backend.append_logs([{"good": 1}, {"bad": {1}}])
    with pytest.raises(rayrdma.UsageError, match="log_number_from"):
        list(backend.read_logs(-1))
    assert list(backend.read_logs(0)) == []


def test_a_backend_that_has_read_lost_records_is_refused(simulated_cluster):
    rayrdma.init("/studies", flush_seconds=60)
    stale = JournalBackend("journal")
    stale.append_logs([{"lost": True}])
    assert len(list(stale.read_logs(0))) == 1
    simulated_cluster.restart()
    fresh = pickle.loads(pickle.dumps(stale))
    for size in range(3):  # the journal is shorter than what was read, as long, and longer
        for call in (lambda: stale.append_logs([{}]), lambda: list(stale.read_logs(1))):
            with pytest.raises(rayrdma.UsageError, match="create a new JournalBackend"):
                call()
        assert len(list(fresh.read_logs(0))) == size
        fresh.append_logs([{"lost": False}])


@pytest.mark.sampled
@pytest.mark.parametrize(("options", "pooled"), [({}, False), ({"replicas": 2}, False), ({"pool": "p"}, True)])
def test_a_journal_is_stand_alone_unless_a_pool_is_named(simulated_cluster, options, pooled):
    assert bool(JournalBackend("journal", **options)._actor.status().pool) == pooled


@pytest.mark.slow
def test_only_the_backend_needs_optuna():
    code = """if True:
        import sys
        sys.modules["optuna"] = None
        import rayrdma.integrations.journal_state
        try:
            import rayrdma.integrations.optuna
        except ImportError as error:
            print(error)"""
    printed = subprocess.run([sys.executable, "-c", code], capture_output=True, check=True, text=True).stdout
    assert printed == "rayrdma.integrations.optuna needs Optuna 4.0 or later: pip install --upgrade optuna\n"
