"""The credentials in a plain task's ``env_vars`` are not stored."""

import pytest
import ray

import rayrdma
from rayrdma.framework.core.state_machine.context import current_context
from rayrdma.framework.outside import task_variables

pytestmark = pytest.mark.world
OWN = {"runtime_env": {"env_vars": {"API_KEY": "top-secret"}}}


def header(number=0):
    return task_variables.os.environ["HEADER"]  # that of the simulated process


class Caller:
    def __init__(self):
        self.received = None

    def call(self, way):
        environment = {"env_vars": {"HEADER": f"Key {task_variables.os.environ['API_KEY']}"}}
        if way == "options":
            self.ref = ray.remote(header).options(runtime_env=environment).remote()
        elif way == "decorator":
            self.ref = ray.remote(runtime_env=environment)(header).remote()
        else:
            rayrdma.send(ray.remote(runtime_env=environment)(header), then=self.receive)
        return repr(current_context().outgoing)

    def receive(self, value):
        self.received = value

    def result(self):
        return ray.get(self.ref) if hasattr(self, "ref") else self.received


@pytest.mark.parametrize("way", ["options", "decorator", "message"])
def test_a_pending_call_names_the_variable_and_its_task_gets_the_value(world, way):
    caller = rayrdma.replicated(replicas=1)(Caller).options(**OWN).remote()
    pending = caller.call(way)
    assert ("HEADER" in pending, "top-secret" in pending) == (True, False)
    world.kernel.sleep(5)
    assert caller.result() == "Key top-secret"


def class_with(options):
    task = ray.remote(**options)(header)

    class Payments:
        def pay(self):
            return ray.get(task.remote())

    return rayrdma.replicated(Payments)


def test_only_a_stored_class_is_refused_and_only_for_a_credential(world):
    stored = {"name": "payments", "storage_path": world.disk.path}
    class_with(OWN).remote()
    with pytest.raises(rayrdma.UsageError, match=r"env_vars have API_KEY, .* which tasks inherit$"):
        class_with(OWN).options(**stored).remote()
    payments = class_with({"runtime_env": {"env_vars": {"HEADER": "plain text"}}}).options(**stored).remote()
    assert payments.pay() == "plain text"
    with pytest.raises(rayrdma.UsageError, match="env_vars have API_KEY"):
        payments.upgrade(class_with(OWN))


class Holder:
    def __init__(self, way=""):
        self.task = ray.remote(runtime_env={"env_vars": {"HEADER": "plain text"}})(header)
        self.hold(way)

    def hold(self, way):
        if way:
            self.task = self.task.options(**OWN) if way == "options" else ray.remote(**OWN)(header)

    def call(self):
        return ray.get(self.task.remote())


@pytest.mark.filterwarnings("ignore:.*is not copied faithfully")
@pytest.mark.parametrize("way", ["options", "decorator"])
def test_a_state_cannot_hold_a_task_with_a_credential(world, way):
    stored = rayrdma.replicated(Holder).options(name="holder", storage_path=world.disk.path)
    with pytest.raises(rayrdma.UsageError, match=r"Holder\.task.* env_vars have API_KEY, .* which tasks inherit"):
        stored.remote(way)
    holder = stored.remote()
    with pytest.raises(rayrdma.UsageError, match="env_vars have API_KEY"):
        holder.hold(way)
    assert holder.call() == "plain text"
