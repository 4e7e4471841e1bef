"""Ray's options and a class's special members, where Ray's own actors have no counterpart to compare with."""

import os
import pickle
import signal

import pytest
import ray
from ray.exceptions import RayActorError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

import rayrdma
from rayrdma import UsageError
from rayrdma.framework.spec.ray_options import ACTOR_OPTIONS, CALL_OPTIONS
from rayrdma.system.ray_support import nodes
from tests.framework.api.test_ray_api import GUIDE, outcome, wait_for

POOLS = pytest.mark.parametrize("pool", [None, "pool"], ids=["alone", "pooled"])


class Hits:
    def __init__(self):
        self.count, self.peers = 0, set()

    def add(self):
        self.count += 1
        return self.count

    def meet(self, peer):
        self.peers.add(peer)
        return len(self.peers)

    @ray.method(num_returns=2)
    def both(self):
        return self.add(), "meta"

    @ray.method(num_returns=0)
    def bump(self):
        self.count += 1

    @property
    @rayrdma.read
    def total(self):
        return self.count

    @property
    def status(self):
        return "open" if self.count else "idle"

    def _reset(self):
        self.count = 0

    def stream(self):
        yield self.count


@rayrdma.replicated
class Doubled(Hits):
    class Odd(Exception):
        pass

    def add(self):
        super().add()
        return super().add(), isinstance(self, Doubled), Doubled.half(4)

    def fail(self):
        raise Doubled.Odd

    @staticmethod
    def half(n):
        return n // 2


@pytest.mark.sampled
@POOLS
def test_a_module_can_use_its_decorated_class_by_name(simulated_cluster, pool):
    doubled = Doubled.options(name="doubled", pool=pool).remote()
    assert doubled.add() == (2, True, 2)
    simulated_cluster.restart()
    assert doubled.add() == (4, True, 2)
    with pytest.raises(Doubled.Odd):
        doubled.fail()


@pytest.mark.sampled
@POOLS
def test_special_members_survive_a_failover_and_a_restore(simulated_cluster, pool):
    hits = rayrdma.replicated(pool=pool, lifetime="detached", max_restarts=-1)(Hits).options(name="hits").remote()
    assert (hits.total, hits.status, hits.bump.remote(), ray.get(hits.both.remote())) == (0, "idle", None, [2, "meta"])
    simulated_cluster.kill_leader(hits)
    hits._reset()
    assert hits.__ray_call__(lambda self, n: [self.add() for _ in range(n)], 3) == [1, 2, 3]
    simulated_cluster.restart()
    found = rayrdma.get_actor("hits")
    assert (found.total, found.status, ray.get(found.both.remote()), found.both()) == (
        3,
        "open",
        [4, "meta"],
        (5, "meta"),
    )
    assert (found, hash(found), rayrdma.Handle.status(found).name) == (hits, hash(hits), "hits")
    with pytest.raises(AttributeError, match=r"Hits.stream is a generator, .*; return a list instead of using yield$"):
        found.stream()
    with found.join() as joined:  # which moves a pooled actor
        assert (joined.total, joined.status) == (5, "open")
    assert (rayrdma.get_actor("hits"), rayrdma.get_actor("hits").total) == (hits, 5)


@pytest.mark.slow
@POOLS
def test_a_state_holds_one_handle_of_each_actor(simulated_cluster, pool):
    hits, other = (rayrdma.replicated(pool=pool)(Hits).options(name=name).remote() for name in ("hits", "other"))
    assert [hits.meet(peer) for peer in (other, other, hits)] == [1, 1, 2]
    simulated_cluster.restart()
    assert hits.meet(rayrdma.get_actor("other")) == 2
    other.stop(delete=True)
    assert rayrdma.replicated(pool=pool)(Hits).options(name="other").remote() != other


@POOLS
def test_an_upgrade_changes_what_handles_treat_specially(simulated_cluster, pool):
    class Later(Hits):
        @property
        def double(self):
            return 2 * self.count

    hits = rayrdma.replicated(pool=pool)(Hits).remote()
    hits.add()
    hits.upgrade(Later)
    assert pickle.loads(pickle.dumps(hits)).double == 2


def test_a_method_that_an_upgrade_turns_into_a_property_still_returns_a_reference(simulated_cluster):
    class Later(Hits):
        add = property(Hits.add)

    hits = rayrdma.replicated(pool="pool")(Hits).remote()
    add = hits.add
    hits.upgrade(Later)
    assert ray.get(add.remote()) == 1


def test_a_decorated_class_stands_for_the_plain_one(simulated_cluster):
    @rayrdma.replicated(pool="pool")
    class Quota:
        used, _name = 0, "mine"

        def spend(self):
            Quota.used += 1

        def is_quota(self):
            return isinstance(self, Quota), Quota._name

    @rayrdma.replicated(pool="pool")
    class Larger(Quota):
        def __init__(self):
            Quota.__init__(self)

    assert (Quota.__name__, issubclass(Larger.__wrapped__, Quota)) == ("Quota", True)
    assert Larger.remote().is_quota() == (True, "mine")
    with pytest.raises(UsageError, match=r"it changes Quota.used, which is not replicated"):
        Quota.remote().spend()


def test_the_decorator_supplies_defaults_for_names(simulated_cluster):
    cls = rayrdma.replicated(pool="pool", name="first", namespace="shop", get_if_exists=True)(Hits)
    assert cls.remote() == cls.remote() == rayrdma.get_actor("shop::first")
    assert (
        cls.options(name="second").remote() == cls.options(name="second").remote() == rayrdma.get_actor("shop::second")
    )


def test_an_actor_starts_on_the_node_that_it_names(simulated_cluster):
    node = simulated_cluster._world.add_node()
    simulated_cluster._world.add_node()
    node_id = next(each["NodeID"] for each in nodes.ray.nodes() if each["NodeManagerAddress"] == node.address)
    for soft, count in (False, 1), (True, 3):
        hits = rayrdma.replicated(scheduling_strategy=NodeAffinitySchedulingStrategy(node_id, soft))(Hits).remote()
        machines = rayrdma.Handle.status(hits).machines
        assert (machines[0], len(machines), hits.add()) == (node.address, count, 1)
    with pytest.raises(UsageError, match=r"names the node 0+1, which is not available"):
        rayrdma.replicated(scheduling_strategy=NodeAffinitySchedulingStrategy("1".zfill(56), False))(Hits).remote()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"num_cpus": -1}, "num_cpus must be a number >= 0, not -1."),
        ({"num_gpus": "1"}, "num_gpus must be a number >= 0, not '1'."),
        ({"lifetime": "forever"}, "lifetime must be 'detached', 'non_detached' or None, not 'forever'."),
        ({"runtime_env": "pip"}, "runtime_env must be a dict, not 'pip'."),
        ({"runtime_env": {"env_vars": {"N": 1}}}, "the names and values in runtime_env['env_vars'] must be strings."),
        ({"label_selector": {"zone": "!a"}}, "label_selector can only require one value of 'zone', not '!a'. Name"),
        ({"scheduling_strategy": "PACK"}, "a replicated actor cannot be scheduled with 'PACK'. Select nodes with"),
        ({"max_pending_calls": 5}, "a replicated actor cannot have max_pending_calls=. Limit the calls in flight"),
        (
            {"num_cpus": 1, "pool": "shop"},
            "num_cpus= applies only to a stand-alone actor and cannot be used with pool=",
        ),
    ],
)
def test_an_option_that_cannot_be_honoured_is_refused_at_once(options, message):
    for configure in lambda: rayrdma.replicated(**options)(Hits), lambda: rayrdma.replicated(Hits).options(**options):
        with pytest.raises(UsageError) as caught:
            configure()
        assert str(caught.value).startswith(message)


def test_a_misspelled_option_names_the_right_one():
    with pytest.raises(TypeError, match=r"^replicated\(\) got an unexpected .* 'replica'; did you mean 'replicas'\?$"):
        rayrdma.replicated(replica=3)
    with pytest.raises(TypeError, match=r"^options\(\) got an unexpected .* 'num_cpu'; did you mean 'num_cpus'\?$"):
        rayrdma.replicated(Hits).options(num_cpu=1)
    with pytest.raises(TypeError, match=r"unexpected keyword argument 'placement'$"):
        rayrdma.replicated(Hits).options(placement=None)


@pytest.mark.parametrize("option", ["replicas", "memories", "machines", "labels"])
def test_an_option_of_the_decorator_is_sent_there(option):
    with pytest.raises(TypeError, match=rf"^options\(\) does not take {option}=; pass it to @rayrdma.replicated$"):
        rayrdma.replicated(Hits).options(**{option: 3})


def test_an_option_of_a_method_that_cannot_be_honoured(simulated_cluster):
    with pytest.raises(UsageError, match=r"^Shop.sell cannot have retry_exceptions="):
        rayrdma.replicated(type("Shop", (), {"sell": ray.method(retry_exceptions=True)(lambda self: None)}))
    add = rayrdma.replicated(pool="pool")(Hits).remote().add
    with pytest.raises(UsageError, match=r"^add cannot have num_returns='streaming'. Pass a number"):
        add.options(num_returns="streaming")
    with pytest.raises(TypeError, match=r"'num_return'; did you mean 'num_returns'\?$"):
        add.options(num_return=2)


def test_every_option_of_the_installed_ray_is_known_and_documented():
    from ray._common.ray_option_utils import actor_options

    public = {option for option in (*actor_options, *CALL_OPTIONS) if not option.startswith(("_", "placement_group_"))}
    assert public <= {*ACTOR_OPTIONS, *CALL_OPTIONS, "namespace", "get_if_exists", "resources"}
    assert [option for option in sorted(public) if f"`{option}`" not in GUIDE.read_text()] == []


@pytest.mark.live
def test_ray_finds_a_detached_actor_until_it_stops(on_ray):
    cls = rayrdma.replicated(lifetime="detached", namespace="api", storage_path="")(Hits)
    hits = cls.options(name="hits").remote()
    found = ray.get_actor("hits", "api")
    calls = [found.add.remote() for _ in range(100)]
    ray.get(calls[0])
    os.kill(rayrdma.Handle.status(hits).leader.pid, signal.SIGKILL)
    assert ray.get(calls) == [*range(1, 101)]

    with pytest.raises(AttributeError, match="cannot set count on an actor's proxy"):
        ray.get(found.__ray_call__.remote(lambda self: setattr(self, "count", 0)))
    os.kill(ray.get(found.__ray_call__.remote(lambda _: os.getpid())), signal.SIGKILL)
    wait_for(lambda: outcome(lambda: ray.get(found.add.remote())) == 101)
    with pytest.raises(TypeError, match="repr=Hits"):  # the name that Ray's dashboard shows too
        ray.get(hits.add.remote("too many"))

    hits._info.stop()  # as its ttl would, without stopping the proxy
    wait_for(lambda: outcome(ray.get_actor, "hits", "api") == "ValueError")
    with pytest.raises(RayActorError):
        ray.get(found.add.remote())


@pytest.mark.slow
@pytest.mark.live
def test_what_the_cluster_cannot_provide_is_refused_in_one_line(on_ray):
    cpus = ray.cluster_resources()["CPU"]
    with pytest.raises(
        UsageError,
        match=r"^no reachable node has GPU=1; add such a node, or request only what is available: CPU=[^\n]*$",
    ):
        rayrdma.replicated(num_gpus=1)(Hits).remote()
    with pytest.raises(UsageError, match=r"^Ray cannot set up the runtime_env of 'Hits-\w+': [^\n]*; correct it$"):
        rayrdma.replicated(runtime_env={"working_dir": "file:///nonexistent/code.zip"})(Hits).remote()

    with pytest.raises(UsageError, match=r"^Ray cannot set up the runtime_env of 'Hits-\w+': [^\n]*URI"):
        rayrdma.replicated(runtime_env={"py_modules": [os.path.dirname(__file__)]})(Hits).remote()

    plain = ray.remote(num_cpus=cpus)(Hits).options(name="taken", namespace="api").remote()
    ray.get(plain.add.remote())
    wait_for(lambda: "CPU" not in ray.available_resources())
    with pytest.raises(UsageError, match=r"Hits and its 3 replicas need CPU=1 free on one node; stop other actors"):
        rayrdma.replicated(num_cpus=1)(Hits).remote()
    with pytest.raises(ValueError, match=r"^a plain Ray actor has the name 'api::taken'"):
        rayrdma.replicated(lifetime="detached")(Hits).options(name="taken", namespace="api").remote()
    ray.kill(plain)
