"""The configuration that a seed draws.

Each seed enables only some features and faults (swarm testing). Those few then interact often, whereas a run with
everything enabled would spend little time on any one combination.
"""

import random
from dataclasses import dataclass, replace

from tests.simulation.actors import LOGGED_SOURCES, SOURCES
from tests.simulation.history import LOSSES
from tests.simulation.limits import ECONOMICAL_SHARE, draw_limits

CALLER_FEATURES = (
    *("reads", "async", "join", "transactions", "slow", "awkward"),
    *("messages", "timers", "upgrades", "names", "arrays"),
)
"""The features that compete for the callers' time."""
INDEPENDENT_FEATURES = {
    "remote": 0.9,
    "references": 0.7,
    "duplicates": 0.8,
    "timeouts": 0.6,
    "interrupts": 0.8,
    "watches": 0.7,
    "leases": 0.55,
    "queue": 0.45,
    "ttl": 0.3,
}
"""The features that take little time from the others, each with the probability that a seed enables it."""
FAULTS = {"kill": 4, "pause": 3, "clock": 2, "kill_client": 1, "pause_client": 1, "stalls": 1, "full_shared_memory": 1}
"""The faults that suit every configuration, each with the weight by which it is drawn."""
NETWORK_FAULTS = {"partition": 8, "lose_node": 6, "reset_connections": 2, "empty_shared_memory": 2}
STORAGE_FAULTS = {
    "power_loss": 5,
    "empty_shared_memory": 3,
    "take_over": 1,
    "full_disk": 2,
    "slow_disk": 1,
    "failed_syncs": 1,
}
NEIGHBOUR_FAULTS = {"low_memory": 0.2, "starve": 0.15, "absent_head": 0.15}
TROUBLES = {"failing_workflow": 0.35, "spinning_workflow": 0.2, "hanging_step": 0.35}
"""The faults that a seed adds to those above, each with its probability. The troubles need async methods."""
DENSE_WEIGHTS = {"kill": 3, "empty_shared_memory": 2, "take_over": 2, "full_shared_memory": 5, "full_disk": 3}
"""The factors by which `draw_dense` scales `FAULTS`, in favor of the faults that start or hinder a recovery."""
LIFECYCLE_FEATURES = "join", "slow", "upgrades", "names"
"""The features that create an actor, move it out of its pool, or change its replicas."""
DENSE_FEATURES = "watches", "remote", "references", "duplicates", "interrupts"
"""The independent features that `draw_dense` enables more often, because they add no client."""

LEASE_S = 3.0
ENDLESS_LEASE_S = 1e6
"""A lease that never expires during a run, so that a leaked permit stays visible."""
TTL_S = 3.0
POOL = "simulated"
WAITING_LEDGER = "a"
"""The stand-alone ledger that may have async methods."""


@dataclass(frozen=True)
class Configuration:
    """The features, faults and sizes of one run.

    Attributes:
        ledgers: the pool of each ledger that exists from the start, by name. None means stand-alone.
        primitives_pool: the pool of the semaphore and the queue, and of the actors with a ttl.
        seconds: for how long clients work and faults are injected, in virtual time.
        think_seconds: a client's mean pause between two operations.
        fault_count: how many faults are injected. A kind is repeated only after all the others.
        sources: the sources of nondeterminism that calls use, as keys of `SOURCES`.
        verified: the ledgers that have ``verify=True``.
        dense: whether the nemesis prompts the clients' operations, and aims each fault at one or at a recovery.
        has_hooks: whether Ray has the hooks. Otherwise the results of ``.remote()`` calls pass through a relay.
        has_firewall: whether every second client reaches the actors through tunnels.
        max_tail: the limit on the tail of commands (rule W4), if `WAITING_LEDGER` has async methods; otherwise 0.
        atomic: the ledgers that have ``atomic=True``.
        limits: the other limits that differ from the shipped ones, as pairs of a name and a value.
        economical: whether the framework polls and digests less often, which saves CPU time.
        calls_out: whether the ledgers call tasks, plain actors and each other with ``.remote()``.
        has_workflows: whether `WAITING_LEDGER` runs workflows, while a client keeps upgrading it.
        has_blockers: whether some of that ledger's calls and tasks wait with a value that cannot be copied.
        has_steps: whether the stand-alone ledgers call steps.
        has_named_calls: whether clients call `WAITING_LEDGER` with a ``call_id``, and inspect it.
        has_operators: whether careless operators deploy and use an actor of their own, in the pool ``orders_pool``.
    """

    nodes: int = 1
    stored: bool = False
    flush_seconds: float = 0.0
    ledgers: tuple[tuple[str, str | None], ...] = (("a", None),)
    primitives_pool: str | None = POOL
    permits: int = 1
    lease: float = LEASE_S
    features: tuple[str, ...] = ()
    faults: tuple[str, ...] = ()
    seconds: float = 4.0
    think_seconds: float = 0.2
    fault_count: int = 0
    sources: tuple[str, ...] = ()
    verified: tuple[str, ...] = ()
    max_tail: int = 0
    dense: bool = False
    has_hooks: bool = True
    has_firewall: bool = False
    atomic: tuple[str, ...] = ()
    limits: tuple[tuple[str, float], ...] = ()
    economical: bool = False
    calls_out: bool = False
    has_workflows: bool = False
    has_blockers: bool = False
    has_steps: bool = False
    has_named_calls: bool = False
    has_operators: bool = False
    orders_pool: str | None = None

    @property
    def is_single_node(self):
        """Whether the cluster has one node throughout the run."""
        return self.nodes == 1 and "add_nodes" not in self.faults

    @property
    def has_troubles(self):
        """Whether some workflows of `WAITING_LEDGER` misbehave."""
        return any(fault in TROUBLES for fault in self.faults)

    def waits(self, name):
        """Return whether a ledger has async methods."""
        return name == WAITING_LEDGER and bool(self.max_tail)


def _fault_weights(nodes, stored):
    return FAULTS | (NETWORK_FAULTS if nodes > 1 else {}) | (STORAGE_FAULTS if stored else {})


def _usable(features, faults, ledgers):
    """Return the features that are possible with these faults and ledgers."""
    excluded = set() if "p" in dict(ledgers) else {"transactions"}
    if "remote" not in features or "transactions" in {*features} - excluded:
        excluded |= {"references"}  # a transaction may overtake a call that waits for its argument
    if "take_over" in faults:  # only the actors that exist from the start are taken over
        excluded |= {"names", "ttl"}
    return tuple(sorted({*features} - excluded))


def _with_nondeterminism(configuration, rng):
    """Add sources of nondeterminism, and the fault that deposes a leader between executing and committing."""
    candidates = [*SOURCES] if rng.random() < 0.6 else LOGGED_SOURCES
    sources = rng.sample(candidates, min(len(candidates), rng.choice([0, 1, 2, 3, 6])))
    names = [name for name, _ in configuration.ledgers]
    verified = rng.sample(names, rng.randint(1, len(names))) if "undeclared" in sources or rng.random() < 0.1 else ()
    configuration = replace(configuration, sources=tuple(sorted(sources)), verified=tuple(sorted(verified)))
    if rng.random() < 0.5:
        return configuration
    return replace(configuration, faults=(*configuration.faults, "depose"), fault_count=configuration.fault_count + 1)


def _with_async_methods(configuration, rng):
    if WAITING_LEDGER not in dict(configuration.ledgers) or rng.random() >= 0.6:
        return configuration
    configuration = replace(configuration, max_tail=rng.choice([12, 40, 50_000]))
    if rng.random() < 0.15:
        return configuration
    faults = (*configuration.faults, "kill_waiting_client")
    return replace(configuration, faults=faults, fault_count=configuration.fault_count + 1)


def _with_growth(configuration, rng):
    """Let some single-node clusters gain nodes, so that their actors spread among the other faults."""
    has_one_log = len({pool or name for name, pool in configuration.ledgers}) == 1  # each one costs much CPU time
    if configuration.nodes > 1 or not has_one_log or rng.random() >= 0.15:
        return configuration
    faults = (*configuration.faults, "add_nodes")
    return replace(configuration, faults=faults, fault_count=configuration.fault_count + 1)


def _with_atomic_ledgers(configuration, rng):
    """Make some ledgers atomic. A rollback replays earlier calls, so that needs methods that are fit for replay."""
    if not {*configuration.sources} <= {*LOGGED_SOURCES}:
        return configuration
    atomic = [name for name, _ in configuration.ledgers if not configuration.waits(name) and rng.random() < 0.6]
    return replace(configuration, atomic=tuple(atomic))


def _with_steps(configuration, rng):
    """Let stand-alone ledgers call steps. Only one with async methods awaits them, and so has workers to lose."""
    if all(pool for _, pool in configuration.ledgers) or rng.random() >= 0.6:
        return configuration
    configuration = replace(configuration, has_steps=True)
    if not configuration.max_tail:
        return configuration
    faults = (*configuration.faults, "kill_step_worker")
    return replace(configuration, faults=faults, fault_count=configuration.fault_count + 1)


def _with_bystander_faults(configuration, rng):
    """Add the faults that must harm no other work: those of a neighbour, and those of a workflow."""
    candidates = NEIGHBOUR_FAULTS | (TROUBLES if configuration.max_tail else {})
    excluded = set()
    if "join" in configuration.features:  # the workflow would take a client's process with it
        excluded |= {"failing_workflow", "spinning_workflow"}
    if configuration.flush_seconds:  # a restore could undo the cancellation
        excluded |= {"spinning_workflow"}
    added = [fault for fault, probability in candidates.items() if rng.random() < probability and fault not in excluded]
    faults = (*configuration.faults, *added)
    return replace(configuration, faults=faults, fault_count=configuration.fault_count + len(added))


def _with_operators(configuration, rng):
    """Add careless operators. Their actor's log would cost much CPU time on several nodes, and is not taken over."""
    if not configuration.is_single_node or "take_over" in configuration.faults or rng.random() >= 0.2:
        return configuration
    return replace(configuration, has_operators=True, orders_pool=rng.choice([None, "orders"]))


def _completed(configuration, rng):
    """Add the choices that are drawn in the same way for dense runs and for others."""
    for add in _with_nondeterminism, _with_async_methods, _with_growth, _with_atomic_ledgers:
        configuration = add(configuration, rng)
    configuration = replace(configuration, limits=draw_limits(rng), economical=rng.random() < ECONOMICAL_SHARE)
    configuration = replace(configuration, calls_out=rng.random() < 0.5)
    if configuration.max_tail:
        has_workflows = configuration.calls_out and rng.random() < 0.8
        configuration = replace(configuration, has_workflows=has_workflows, has_blockers=rng.random() < 0.4)
    configuration = _with_steps(configuration, rng)
    configuration = replace(configuration, has_named_calls=bool(configuration.max_tail) and rng.random() < 0.6)
    return _with_operators(_with_bystander_faults(configuration, rng), rng)


def draw(seed):
    """Return the configuration of a seed."""
    rng = random.Random(f"configuration {seed}")
    # Heartbeats between nodes cost several times as much CPU as everything else, so those runs are rarer and smaller.
    nodes, stored = rng.choices([1, 3, 4], [15, 4, 1])[0], rng.random() < 0.7
    weights = _fault_weights(nodes, stored)
    faults = {*rng.choices([*weights], [*weights.values()], k=rng.randint(3, 6))}
    features = rng.sample(CALLER_FEATURES, rng.randint(2, 6))
    features += [feature for feature, probability in INDEPENDENT_FEATURES.items() if rng.random() < probability]
    pooled = [("p", POOL), ("q", POOL), ("r", POOL)]
    layouts = [pooled, [("a", None)]] + [[*pooled, ("a", None)], [("a", None), ("b", None)]] * (nodes == 1)
    ledgers = rng.choice(layouts)
    pools = [pool for _, pool in ledgers]
    seconds = rng.choice([1.0, 2.0, 4.0])
    configuration = Configuration(
        nodes=nodes,
        stored=stored,
        flush_seconds=rng.choice([0.0, 0.5]) if stored else 0.0,
        ledgers=tuple(ledgers),
        primitives_pool=rng.choice([*pools, POOL]),
        permits=rng.choice([1, 1, 2]),
        lease=rng.choice([LEASE_S, LEASE_S, ENDLESS_LEASE_S]),
        features=_usable(features, faults, ledgers),
        faults=tuple(sorted(faults)),
        seconds=seconds,
        think_seconds=seconds / rng.choice([8, 20]),
        fault_count=len(faults) + rng.randint(0, 2),
        has_hooks=seed % 8 != 0,
        has_firewall=seed % 7 == 4,
    )
    return _completed(configuration, rng)


def draw_dense(seed):
    """Return a configuration with few calls and many faults, which strike during creations and recoveries."""
    rng = random.Random(f"dense configuration {seed}")
    nodes, stored = rng.choices([1, 3, 4], [11, 7, 2])[0], rng.random() < 0.8
    weights = {kind: weight * DENSE_WEIGHTS.get(kind, 1) for kind, weight in _fault_weights(nodes, stored).items()}
    if rng.random() < 0.35:  # a restore replaces every process, and so hides the damage of earlier faults
        weights = {kind: weight for kind, weight in weights.items() if kind not in LOSSES}
    faults = {*rng.choices([*weights], [*weights.values()], k=rng.randint(3, 5))}
    features = [*rng.sample(LIFECYCLE_FEATURES, rng.randint(1, 2)), *rng.sample(CALLER_FEATURES, rng.randint(1, 3))]
    features += [
        feature for feature in INDEPENDENT_FEATURES if rng.random() < (0.7 if feature in DENSE_FEATURES else 0.2)
    ]
    pooled = [("p", POOL), ("q", POOL), ("r", POOL)]
    layouts = [[("r", POOL)], [("a", None)]] * 2 + [[("r", POOL), ("a", None)]]
    ledgers = pooled if "transactions" in features else rng.choice([pooled, *layouts])
    configuration = Configuration(
        nodes=nodes,
        stored=stored,
        flush_seconds=rng.choice([0.0, 0.0, 0.5]) if stored else 0.0,
        ledgers=tuple(ledgers),
        primitives_pool=rng.choice(ledgers)[1],
        lease=rng.choice([LEASE_S, ENDLESS_LEASE_S]),
        features=_usable(features, faults, ledgers),
        faults=tuple(sorted(faults)),
        seconds=0.0,
        think_seconds=1.0,
        fault_count=rng.randint(6, 12),
        dense=True,
        has_hooks=seed % 8 != 0,
        has_firewall=seed % 7 == 4,
    )
    return _completed(configuration, rng)
