"""The storage has hashes of an actor's ``env_vars``, but not their values."""

import importlib

import cloudpickle
import pytest

import rayrdma
from rayrdma.framework.api import hidden_variables
from rayrdma.framework.api.replicated_class import ReplicatedClass
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.outcomes import has_digest
from rayrdma.framework.directory.recovery import restore_all
from rayrdma.framework.hosting import creation
from rayrdma.framework.persistence import backups, ownership
from rayrdma.framework.persistence.pool_replay import read_stored_state
from rayrdma.framework.persistence.records import read_description
from rayrdma.framework.spec.job_environment import JobEnvironment
from rayrdma.framework.storage.paths import list_actor_paths
from rayrdma.model.regions import ENCODE
from tests.simulated import restart_cluster

pytestmark = pytest.mark.world
REFUSED = r"needs its own value of the env_vars PASSWORD, .* Accounts\.options"


class Accounts:
    def __init__(self, other=None):
        self.other = other

    def keep(self, other):
        self.other = other

    @rayrdma.read
    def password(self):
        return ownership.os.environ["PASSWORD"]  # that of the simulated process


def create(path, password="top-secret", name="accounts"):
    options = {"name": name, "storage_path": str(path), "runtime_env": {"env_vars": {"PASSWORD": password}}}
    return rayrdma.replicated(Accounts).options(**options, get_if_exists=True).remote()


def test_no_file_has_the_value_even_if_another_actor_keeps_the_handle(world, tmp_path):
    accounts = create(tmp_path)
    rayrdma.replicated(Accounts).options(name="holder", storage_path=str(tmp_path)).remote(accounts).keep(accounts)
    assert accounts.password() == "top-secret"
    content = b""
    for path in list_actor_paths(str(tmp_path)):
        stored = read_stored_state(path)
        content += b"".join((ENCODE(read_description(path)), stored.state, *stored.batches))
    assert (b"PASSWORD" in content, b"top-secret" in content) == (True, False)


def test_a_restore_takes_the_value_from_the_handle_or_the_options_or_is_refused(world, tmp_path):
    accounts = create(tmp_path)
    world.host.wipe(world.kernel.nodes[0])
    assert accounts.password() == "top-secret"
    restart_cluster(world)
    with pytest.raises(rayrdma.EnvironmentProblem, match=REFUSED):
        rayrdma.get_actor("accounts", storage_path=str(tmp_path))
    assert create(tmp_path, "rotated").password() == "rotated"


def test_a_value_that_an_earlier_release_has_stored_is_not_lost(world, tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(ownership, "hash_variables", lambda *_: {})
        create(tmp_path)
    for _ in range(2):
        restart_cluster(world)
        assert rayrdma.get_actor("accounts", storage_path=str(tmp_path)).password() == "top-secret"


def test_an_actor_never_gets_the_value_of_another(world, tmp_path):
    for name in "acme", "globex":
        create(tmp_path, name, name)
    ownership.os.environ["PASSWORD"] = "acme"
    for _ in range(2):
        restart_cluster(world)
        assert sorted(is_running for is_running, _ in restore_all(str(tmp_path))) == [False, True]
        assert rayrdma.get_actor("acme", storage_path=str(tmp_path)).password() == "acme"
        with pytest.raises(rayrdma.EnvironmentProblem, match=REFUSED):
            rayrdma.replicated(Accounts).options(name="globex", storage_path=str(tmp_path)).remote()
        assert [create(tmp_path, name, name).password() for name in ("acme", "globex")] == ["acme", "globex"]


def test_an_old_handle_does_not_undo_a_rotation_and_an_obsolete_variable_needs_no_value(world, tmp_path):
    old = create(tmp_path)
    restart_cluster(world)
    create(tmp_path, "rotated")
    restart_cluster(world)
    with pytest.raises(rayrdma.EnvironmentProblem, match=REFUSED):
        old.password()
    create(tmp_path, "")
    restart_cluster(world)
    assert old.password() == ""


def test_an_unnamed_child_cannot_have_variables_of_its_own(world, tmp_path):
    class Parent(Accounts):
        def __init__(self):
            self.other = rayrdma.replicated(runtime_env={"env_vars": {"PASSWORD": "x"}})(Accounts).remote()

    with pytest.raises(rayrdma.UsageError, match=r"cannot restore its unnamed Accounts, .* PASSWORD .* name="):
        rayrdma.replicated(Parent).options(name="parent", storage_path=str(tmp_path)).remote()


@rayrdma.replicated(runtime_env={"env_vars": {"PASSWORD": "top-" + "secret".lower()}})
class Vault(Accounts):
    pass


@rayrdma.step
def read_password(cls):
    return (cls or Vault).remote().password()


@rayrdma.replicated
class Bank:
    def __init__(self, cls=None):
        self.cls = cls

    def password(self):
        return read_password(self.cls)


@pytest.mark.parametrize("cls", [None, Vault], ids=["code", "state"])
def test_a_class_that_an_actor_refers_to_keeps_its_values_out_of_the_storage(world, tmp_path, cls):
    bank = Bank.options(name="bank", storage_path=str(tmp_path)).remote(cls)
    assert bank.password() == "top-secret"
    stored = read_stored_state(next(iter(list_actor_paths(tmp_path))))
    assert b"top-secret" not in bytes(stored.state)
    assert b"top-secret" not in cloudpickle.dumps(Vault)


def test_a_copy_of_a_class_finds_its_values_in_the_cluster_or_its_module_or_is_refused(world):
    other = Vault.options(runtime_env={"env_vars": {"PASSWORD": "other"}})
    pickles = [cloudpickle.dumps(cls) for cls in (Vault, other)]

    def password(pickled):
        hidden_variables._pickled_values.clear()
        return cloudpickle.loads(pickled).remote().password()

    assert [*map(password, pickles)] == ["top-secret", "other"]
    restart_cluster(world)
    assert password(pickles[0]) == "top-secret"
    with pytest.raises(rayrdma.EnvironmentProblem, match="copy of Vault lacks the values of its env_vars PASSWORD"):
        password(pickles[1])


def test_a_state_with_a_class_has_the_digest_that_release_0_5_0_has_stored(world, monkeypatch):
    def machine(password):
        return ActorMachine(Accounts(rayrdma.replicated(runtime_env={"env_vars": {"PASSWORD": password}})(Accounts)))

    with monkeypatch.context() as patch:
        patch.setattr(ReplicatedClass, "_hide_variables", lambda _: None)
        stored = machine("top-secret").digest()
    assert machine("top-secret").digest() != stored
    assert has_digest(machine("top-secret").digest, stored)
    assert not has_digest(machine("other").digest, stored)


FEES = """
import os

def load():
    return int(os.environ.get("RATE", 1))

RATE = load()

class Fees:
    def __init__(self, size):
        self.fees = [[number] for number in range(size)]

    def charge(self):
        self.fees.append([RATE])

    def key(self):
        return os.environ["KEY"]
"""


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("changed", "size", "pool", "is_refused"),
    [("RATE", 5000, None, True), ("RATE", 5000, "fees", True), ("RATE", 0, None, False), ("KEY", 5000, None, False)],
)
def test_another_value_is_refused_if_it_may_change_a_replay_unnoticed(
    world, tmp_path, monkeypatch, changed, size, pool, is_refused
):
    (tmp_path / "fees_of_job.py").write_text(FEES)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(creation, "names_in", lambda _: JobEnvironment(("KEY", "RATE")))
    path, environ = str(world.disk.path), ownership.os.environ
    environ.update(RATE="1", KEY="first")
    restart_cluster(world)
    kind = importlib.import_module("fees_of_job").Fees
    fees = rayrdma.replicated(kind).options(name="fees", pool=pool, storage_path=path).remote(size)
    for _ in range(7):
        fees.charge()
    environ[changed] = "2"
    restart_cluster(world)
    if is_refused:
        with pytest.raises(rayrdma.EnvironmentProblem, match=r"another value of RATE, [^\n]*accept-replay"):
            rayrdma.get_actor("fees", storage_path=path)
        backups.accept_replay(path, "rayrdma.pool.fees" if pool else "fees")
    rayrdma.get_actor("fees", storage_path=path).charge()
