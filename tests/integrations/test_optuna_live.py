"""The programs of docs/reference/optuna.md on real Ray, with a real kill."""

import os
import re
import signal
import subprocess
import sys
import time

import optuna
import pytest

from rayrdma.integrations.optuna import JournalBackend
from tests.cli.command import ROOT, environment
from tests.ray_home import ray_home

TUNE, WORKERS = re.findall(r"```python\n(.*?)```", (ROOT / "docs/reference/optuna.md").read_text(), re.DOTALL)


@pytest.mark.slow
@pytest.mark.live
def test_tune_and_other_workers_continue_after_the_leader_is_killed(on_ray, tmp_path):
    """One process runs both programs, because starting it costs more than the trials do."""
    backend = JournalBackend("tuning", storage_path=tmp_path / "studies")
    storage = optuna.storages.JournalStorage(backend)
    command, output = [sys.executable, "-c", TUNE + WORKERS], tmp_path / "output"
    with output.open("w") as file:
        program = subprocess.Popen(
            command, cwd=tmp_path, env=environment(HOME=ray_home(tmp_path)), stdout=file, stderr=subprocess.STDOUT
        )
    try:
        while not any(storage.get_n_trials(study._study_id) for study in storage.get_all_studies()):
            assert program.poll() is None, output.read_text()
            time.sleep(0.05)

        def kill_in_one_trial(trial):
            if trial.number == 4:
                os.kill(backend._actor.status().leader.pid, signal.SIGKILL)
            return trial.suggest_float("x", 0, 1)

        threaded = optuna.create_study(study_name="threads", storage=storage)
        threaded.optimize(kill_in_one_trial, n_trials=10, n_jobs=3)
        assert program.wait() == 0, output.read_text()
        assert re.findall(r"(?m)^trials: (\d+)$", output.read_text()) == ["4", "20"]
        for name, count in (("parabola", 4), ("threads", 10)):
            trials = optuna.load_study(study_name=name, storage=storage).trials
            assert [trial.state.name for trial in trials] == ["COMPLETE"] * count
    finally:
        program.kill()
        program.wait()
        backend.stop(delete=True)
