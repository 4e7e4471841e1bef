"""`ReplicatedClass`, which `replicated` returns: it holds an actor class's options and creates its actors."""

from __future__ import annotations

import contextlib
import copy
import inspect
import logging
import secrets
import uuid
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import lru_cache, partial
from importlib import import_module
from operator import attrgetter
from pathlib import Path
from typing import Any, NoReturn, overload

import msgspec
import ray
from ray.actor import ActorClass
from ray.exceptions import RayActorError

from rayrdma.framework.api.generics import T_co
from rayrdma.framework.api.handle import DeferredHandle, Handle, is_importing, must_defer, record_present
from rayrdma.framework.api.hidden_variables import HiddenVariables
from rayrdma.framework.api.options import (
    check_pool,
    check_ray_keywords,
    pool_conflict_error,
    validated_call_deadline,
    validated_ttl,
    validated_verify,
)
from rayrdma.framework.api.own_handle import NewActor, record_unstored_children, stored_parent
from rayrdma.framework.api.stand_in import ClassStandIn, ray_remote_error
from rayrdma.framework.caller.refs.actor_ref import ActorRef, find_running_actor
from rayrdma.framework.caller.refs.left_running import warn_at_exit
from rayrdma.framework.caller.refs.pooled_ref import POOLED_ACTOR_ID_DIGITS
from rayrdma.framework.code.bundle import NO_CODE, ClassCode, bundle_class, user_modules_in
from rayrdma.framework.code.class_inspection import (
    check_supports_event_loop,
    concurrency_limits,
    methods_of,
    returns_of,
)
from rayrdma.framework.code.concurrency_check import warn_if_methods_wait
from rayrdma.framework.code.deadline_check import check_deadlines
from rayrdma.framework.common.ray_tasks import get_result
from rayrdma.framework.construction.constructor import construct, construction_loop
from rayrdma.framework.core.consensus.interface import StateTooLarge
from rayrdma.framework.core.coroutines.construction import ConstructionLoop
from rayrdma.framework.core.pools.member_record import MemberRecord, PooledClass, pooled_class_key
from rayrdma.framework.core.pools.member_table import MAX_MEMBER_BYTES
from rayrdma.framework.core.serde.instance import pack_initial_state
from rayrdma.framework.core.serde.state import dump_with_code
from rayrdma.framework.core.serde.values import check_copyable, check_globals
from rayrdma.framework.core.state_machine.context import forbid_in_method, in_replicated_method
from rayrdma.framework.directory.children import new_child_name
from rayrdma.framework.directory.create import (
    NewMember,
    accept_existing,
    accept_running,
    check_name_not_reserved,
    create_pooled,
    create_stand_alone,
    find_in_known_pool,
)
from rayrdma.framework.directory.existing import check_not_constructing, construction_lock, find_existing
from rayrdma.framework.directory.lookup import build_actor_spec
from rayrdma.framework.directory.name_lock import ConstructionLock
from rayrdma.framework.directory.namespaces import resolve_namespace
from rayrdma.framework.directory.ray_client import run_in_cluster
from rayrdma.framework.directory.ray_proxy import check_ray_name_is_free, publish_proxy
from rayrdma.framework.earlier.added_fields import EARLIER_FORMS
from rayrdma.framework.earlier.names import pool_of_stored_code
from rayrdma.framework.node.shared_credentials import hide_credentials
from rayrdma.framework.node.transport import Transport, require_transport, validated_transport
from rayrdma.framework.outside.context import running_machine
from rayrdma.framework.outside.task_variables import check_no_task_credentials
from rayrdma.framework.persistence.pool_replay import is_stored
from rayrdma.framework.persistence.storage_config import (
    check_seconds_options,
    check_storage_path,
    resolve_storage,
)
from rayrdma.framework.spec.actor_spec import ActorSpec, NotRestored, Storage
from rayrdma.framework.spec.limits import shape_for, state_capacity_bytes
from rayrdma.framework.spec.names import check_actor_name, full_name
from rayrdma.framework.spec.own_variables import may_be_secret
from rayrdma.framework.spec.ray_options import NodeAffinity, apply_ray_options, node_affinity
from rayrdma.framework.spec.settings import Settings
from rayrdma.framework.storage.paths import storage_path_of
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.process_state import per_process
from rayrdma.system.needs import NODE_ID_LABEL
from rayrdma.system.ray_support.nodes import first_nodes

logger = logging.getLogger(__name__)

SMALL_STATE_BYTES = 1 << 16
"""An initial state below this size is accepted without checking how much memory the node has free."""
HIDDEN_VALUE = "<hidden>"
_warned_classes: set[type] = per_process(set)
"""The classes for which this process has already warned that an actor runs a different version."""


class ReplicatedClass(ClassStandIn[T_co]):
    """A class decorated with `replicated`. Call `remote` to create an actor, as with a Ray actor class.

    Otherwise it stands for the undecorated class: it has that class's attributes, and can be a base class or the second
    argument of ``isinstance``.

    Attributes:
        label: identifies the class, by default as ``module.QualifiedName``. With ``get_if_exists=True``, an existing
            actor is returned only if it has the same label.
        ready_made: True if the class is the state of a built-in primitive, such as `Dict` or `Lock`.
        __wrapped__: the undecorated class, for unit tests that need no cluster.
    """

    # The type argument is ``type[C]``, which pyright takes as the base of a subclass. If C is decorated, pyright reads
    # ``Handle[C]`` as ``Handle[ReplicatedClass[type[C]]]``, so `remote` returns that. The mypy plugin unwraps it.

    _affinity: NodeAffinity | None = None
    _hidden_variables: HiddenVariables | None = None  # `_settings` has `HIDDEN_VALUE` in place of each
    # The decorator's values, for an `options` call that gives only a name.
    _default_get_if_exists = False
    _default_namespace: str | None = None

    @overload
    def __init__(self, kind: type, settings: Settings, storage_path: str | Path | None) -> None: ...
    @overload
    def __init__(self, *args: Any, **kwargs: Any) -> None: ...  # also covers ``Base.__init__(self)`` in a subclass
    def __init__(
        self,
        kind: type,
        settings: Settings,
        storage_path: str | Path | None,
        pool: str | None = None,
    ) -> None:
        if isinstance(kind, ActorClass):
            raise ray_remote_error(type(kind).__name__.removeprefix("ActorClass(").removesuffix(")"))
        check_not_function(kind)
        self._kind, self._settings = kind, settings
        self._shares = pool  # stored pickles fix the attribute's name
        self._storage_path = hide_credentials(storage_path)
        self.ready_made = False
        self._name, self._get_if_exists = "", False
        self._namespace: str | None = None
        self._reads = methods_of(kind)
        self.label = f"{kind.__module__}.{kind.__qualname__}"

    def __repr__(self) -> str:
        return f"ReplicatedClass({self._kind.__qualname__})"

    def __call__(self, *args: Any, **kwargs: Any) -> NoReturn:
        name = self._kind.__name__
        raise TypeError(f"{name} is a replicated actor class and cannot be instantiated directly. Use {name}.remote().")

    def options(
        self,
        *,
        name: str | None = None,
        get_if_exists: bool = False,
        namespace: str | None = None,
        storage_path: str | Path | None = None,
        flush_seconds: float | None = None,
        keep: float | None = None,
        pool: str | None = None,
        ttl: float | None = None,
        verify: bool | None = None,
        call_deadline: float | None = None,
        resources: Mapping[str, float] | None = None,
        transport: Transport | None = None,
        ends_with_job: bool | None = None,
        **ray_options: Any,
    ) -> ReplicatedClass[T_co]:
        """Return a copy of this class with different options, as in ``Class.options(name="x").remote()``.

        Args:
            name: the name under which any job in the namespace can find the actor. None keeps a name from an earlier
                ``options`` call. An actor without a name gets a generated one, and is stored only if the
                constructor of a stored actor creates it.
            get_if_exists: if True and the name is taken, `remote` returns the existing actor instead of raising
                ValueError.
            namespace: the namespace of ``name``. None means the one given to `replicated`, or this job's Ray namespace.
            storage_path: the directory or bucket in which to store the actor. An empty string turns storage off. None
                keeps the value given to `replicated`.
            flush_seconds: how many seconds of acknowledged calls may be lost if the whole cluster is lost. None keeps
                the value given to `replicated`.
            keep: how many seconds of history to retain for ``rayrdma backup --at``. None keeps the value given to
                `replicated`.
            pool: the name of the pool to create the actor in. None keeps the value given to `replicated`.
            ttl: the seconds without a call after which the actor is stopped. None keeps the value given to
                `replicated`.
            verify: whether a call is acknowledged only after a follower has reproduced it. None keeps the value given
                to `replicated`.
            call_deadline: the seconds for which a call may run in a pool. None keeps the value given to `replicated`.
            resources: Ray resources that a node must have. None keeps the value given to `replicated`.
            transport: "auto", "verbs" or "tcp". None keeps the value given to `replicated`.
            ends_with_job: whether the actor ends with this job. None keeps the value given to `replicated`.
            **ray_options: the options of a Ray actor, such as ``num_cpus``, ``runtime_env`` or ``lifetime``.
        Raises:
            UsageError: an option is invalid, the name is reserved for rayrdma, or ``pool`` conflicts with an option of
                `replicated` that needs a stand-alone actor.
        """
        pool = pool_of_stored_code(pool, ray_options)
        check_ray_keywords(ReplicatedClass.options, ray_options)
        check_seconds_options(flush_seconds=flush_seconds, keep=keep)
        configured = copy.copy(self)
        if name is not None:
            configured._name = name
            configured._get_if_exists, configured._namespace = self._default_get_if_exists, self._default_namespace
        configured._get_if_exists = get_if_exists or configured._get_if_exists
        configured._namespace = configured._namespace if namespace is None else namespace
        if name is not None or configured._name:
            check_actor_name(configured._name, configured._namespace)
            check_name_not_reserved(configured._name)
        if pool is not None:
            configured._shares = pool
        if ray_options.get("scheduling_strategy") is not None:
            configured._affinity = node_affinity(ray_options["scheduling_strategy"])
        if storage_path is not None:
            configured._storage_path = hide_credentials(storage_path)
        given = {
            "flush_seconds": flush_seconds,
            "keep": keep,
            "resources": None if resources is None else dict(resources),
            "transport": None if transport is None else validated_transport(transport),
            "ttl": validated_ttl(ttl) or None,
            "verify": None if verify is None else validated_verify(verify),
            "call_deadline": validated_call_deadline(call_deadline) or None,
        }
        given = {option: value for option, value in given.items() if value is not None}
        ray_options["ends_with_job"] = ends_with_job
        configured._settings = apply_ray_options(msgspec.structs.replace(self._settings, **given), ray_options)
        if ray_options.get("runtime_env") is not None:
            configured._hide_variables()
        check_pool(configured._shares, configured._settings)
        check_supports_event_loop(self._kind, configured._shares is not None, configured._settings.atomic)
        if configured._shares is not None and configured._affinity is not None:
            raise pool_conflict_error("scheduling_strategy")
        return configured

    def _hide_variables(self) -> None:
        """Take the values of new ``env_vars`` out of the settings, because an actor's code may refer to this class."""
        vars(self).pop("_hidden_variables", None)
        if secret := {name: value for name, value in self._settings.ray.env_vars.items() if may_be_secret(name, value)}:
            self._hidden_variables = HiddenVariables(self._kind.__name__, secret)
            self._set_variables(dict.fromkeys(secret, HIDDEN_VALUE))

    def _set_variables(self, values: dict[str, str]) -> None:
        ray_settings = self._settings.ray.with_env_vars(self._settings.ray.env_vars | values)
        self._settings = msgspec.structs.replace(self._settings, ray=ray_settings)

    def _with_values(self, hidden: HiddenVariables) -> ReplicatedClass[T_co]:
        """Return a copy of this class whose settings have the values of its ``env_vars`` again."""
        names = {name for name, value in self._settings.ray.env_vars.items() if value == HIDDEN_VALUE}
        if names - (values := hidden.find_values()).keys():
            # An earlier cluster has pickled this class, but the decorator in its module may still have the values.
            with contextlib.suppress(ImportError, AttributeError):
                decorated = attrgetter(self._kind.__qualname__)(import_module(self._kind.__module__))
                values = hidden.find_values(decorated._hidden_variables.values)
        if missing := sorted(names - values.keys()):
            raise EnvironmentProblem(
                f"this stored copy of {self._kind.__name__} lacks the values of its env_vars {', '.join(missing)}; "
                "set them in the job's env_vars, or pass them in .options(runtime_env=...)"
            )
        complete = copy.copy(self)
        del complete._hidden_variables
        complete._set_variables(values)
        return complete

    def _as_before_hiding(self) -> ReplicatedClass[T_co]:
        """Return this class as release 0.5.0 has hashed it, with the values of its ``env_vars`` in its settings."""
        return self if self._hidden_variables is None else self._with_values(self._hidden_variables)

    def _with_defaults(self, options: Mapping[str, Any]) -> ReplicatedClass[T_co]:
        """Return a copy of this class with the options of Ray that were passed to the decorator."""
        configured = self.options(**options)
        configured._default_get_if_exists, configured._default_namespace = (
            configured._get_if_exists,
            configured._namespace,
        )
        return configured

    def remote(self, *args: Any, **kwargs: Any) -> Handle[ReplicatedClass[T_co]]:
        """Create an actor, or get the existing one if ``get_if_exists`` is set, and return a handle to it.

        The actor outlives its handles and, without ``ends_with_job``, this job. It runs until it is stopped, its
        ``ttl`` expires, or the Ray cluster ends. The constructor runs only if no actor has the name, also in storage.

        Args:
            *args: positional arguments for the class's constructor, which runs in the calling process. An ObjectRef
                is replaced by its value.
            **kwargs: keyword arguments for the constructor.
        Raises:
            UsageError: the initial state cannot be pickled, or is too large; the constructor has started a thread
                that uses the instance;
                ``storage_path`` is set but the actor has no name; ``call_deadline`` is set but ``pool`` is not; the
                name belongs to an actor of another class, or to one that runs with less durable storage or another
                transport; or the cluster has too few nodes.
            ValueError: the name is taken and ``get_if_exists`` is False, as with Ray actors.
        """
        module = self._kind.__module__
        # Nothing could find an unnamed actor later, so each import creates one, as in Ray, unless that would recurse.
        is_deferred = must_defer(module) if self._name else is_importing(module)
        if is_deferred:
            # The program's own import has taken the name.
            create = partial(self.options(get_if_exists=True)._get_or_create, args, kwargs)
            returns = returns_of(self._kind)
            return DeferredHandle(
                self._name, self._namespace, self._storage_path, module, returns, create, self._shares
            )
        if self._name:
            record_present(self._name, self._namespace)
        if (parent := stored_parent()) is None or self._storage_path == "":
            return self._get_or_create(args, kwargs)
        child = self._as_child(parent.storage_path)._get_or_create(args, kwargs)
        if not self._name:
            parent.children.append(child)
        return child

    def _as_child(self, path: str) -> ReplicatedClass[T_co]:
        """Return this class with a name and a storage path, for the constructor of an actor that is stored in ``path``.

        The parent's state may hold the new actor's handle, so a restore would otherwise lose a part of that state.
        """
        if not self._name:
            if hidden := [name for name, value in self._settings.ray.env_vars.items() if may_be_secret(name, value)]:
                raise UsageError(
                    f"a stored actor cannot restore its unnamed {self._kind.__name__}, because the value of "
                    f"{hidden[0]} is not stored; set that in the job's env_vars instead, or pass name="
                )
            return self.options(name=new_child_name(self._kind.__name__), storage_path=self._storage_path or path)
        # Other programs look for a named actor in its own or the job's storage path, if there is one.
        return self if resolve_storage(self._name, self._storage_path) else self.options(storage_path=path)

    def _get_or_create(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Handle:
        """Do the work of `remote`."""
        if in_replicated_method():
            running_machine("replicated actors")  # a release's command gets the error that it got then
            forbid_in_method("create a replicated actor")
        if self._hidden_variables is not None:
            return self._with_values(self._hidden_variables)._get_or_create(args, kwargs)
        check_storage_path(self._storage_path)
        if self._settings.call_deadline and not self._shares:
            raise UsageError(
                "call_deadline= applies only in a pool; a stand-alone actor's calls have no time limit. "
                "Add pool=, or remove call_deadline=."
            )
        space, name = resolve_namespace(self._name, self._namespace) if self._name else (None, "")
        if self._storage_path and not name:
            raise UsageError("a stored actor needs a name, by which it is restored. Add .options(name=...).")
        qualified = full_name(space or "", name)
        storage = resolve_storage(qualified, self._storage_path, self._settings)
        if not name:
            return self._construct(name, space, storage, args, kwargs)
        check_not_constructing(qualified)
        # Try the shortcut only if the name may well be taken. Otherwise it would only delay the creation.
        if self._shares and self._get_if_exists and (known := find_in_known_pool(self._shares, qualified, storage)):
            return self._handle_of_existing(accept_existing(known, self.label, storage, get_if_exists=True))
        if self._settings.ray.is_detached and not self._shares:
            check_ray_name_is_free(qualified, space)
        if self.ready_made:  # a primitive's constructor has no effects, so it needs no lookup before it runs
            return self._construct(name, space, storage, args, kwargs)
        if not self._shares:
            running = self._published(qualified, accept_running, qualified, self.label, storage, self._get_if_exists)
            if running is not None:
                return self._handle_of_existing(running)
        with construction_lock(qualified) as lock:
            if (existing := self._find_or_restore(name, space, storage, lock)) is not None:
                return self._handle_of_existing(existing)
            return self._construct(name, space, storage, args, kwargs, lock)

    def _find_or_restore(
        self, name: str, space: str | None, storage: Storage | None, lock: ConstructionLock
    ) -> ActorRef | None:
        """Return the actor that has a name, or None. A stored one is restored, with the options of this class."""
        qualified = full_name(space or "", name)
        pool = self._shares or ""
        ref = self._published(
            qualified, find_existing, qualified, name, self.label, storage, self._get_if_exists, pool, lock
        )
        if ref is not None or storage is None or not run_in_cluster(is_stored, storage.place):
            return ref
        try:
            return self._create_stand_alone(name, self._build_spec(name, space, b"", NO_CODE, storage), lock)
        except NotRestored:
            if run_in_cluster(is_stored, storage.place):
                raise
        return None  # it has been stopped meanwhile

    def _handle_of_existing(self, ref: ActorRef) -> Handle:
        return self._make_handle(ref, _describe_for_pool(self._kind, b"", self.ready_made)[2])

    def _construct(
        self,
        name: str,
        space: str | None,
        storage: Storage | None,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        lock: ConstructionLock | None = None,
    ) -> Handle:
        """Run the constructor, and create an actor from its instance. Without a ``lock``, the creation takes one."""
        args, kwargs = tuple(map(_resolved, args)), {key: _resolved(each) for key, each in kwargs.items()}
        actor_id = secrets.token_hex(POOLED_ACTOR_ID_DIGITS // 2) if self._shares else uuid.uuid4().hex
        name = name or f"{self._kind.__name__}-{actor_id if self._shares else actor_id[:8]}"
        new = NewActor(
            full_name(space or "", name), actor_id, "" if storage is None else storage_path_of(storage.place)
        )
        warn_if_methods_wait(self._kind, self._settings.ray.concurrency)
        check_deadlines(self._kind)
        if storage is not None:
            check_no_task_credentials(self._kind)
        run = partial(construct, self._kind, args, kwargs, self._settings.ray.env_vars)
        try:
            handle = self._construct_and_create(new, run, name, space, actor_id, storage, lock)
        # These errors are refusals. After any other, the actor may be stored already, and so needs its children.
        except ValueError:
            new.delete_children()
            raise
        if handle._origin != actor_id:  # another creator has won
            new.delete_children()
        elif space is None:  # a named actor can still be found, so it keeps running and needs its children
            record_unstored_children([handle, *new.unstored_children])
        return handle

    def _construct_and_create(
        self,
        new: NewActor,
        run_constructor: Callable[[ConstructionLoop | None], Any],
        name: str,
        space: str | None,
        actor_id: str,
        storage: Storage | None,
        lock: ConstructionLock | None,
    ) -> Handle:
        with construction_loop(self._kind, self._settings.atomic) as loop:
            with new.constructing(space):
                value = run_constructor(loop)
            new.give_handle_to(value)
            if self._shares:
                handle = self._create_in_pool(self._shares, value, space, name, actor_id, storage, lock)
                if handle is not None:
                    return handle
            check_copyable(value, is_strict=True)
            limits = {} if loop is None else concurrency_limits(self._kind, dict(self._settings.ray.concurrency))
            first = dump_with_code(value) if loop is None else loop.first_snapshot(value, limits)
        first = self._validated_state(first)
        code = bundle_class(self._kind, self._reads, value)
        spec = replace(self._build_spec(name, space, first, code, storage), origin=actor_id)
        ref = self._create_stand_alone(name, spec, lock)
        if space is None and not (self._settings.ttl or self._settings.ray.has_lifetime):
            warn_at_exit(ref.name)
        return self._make_handle(ref, code.version)

    def _create_stand_alone(self, name: str, spec: ActorSpec, lock: ConstructionLock | None) -> ActorRef:
        """Create or find a stand-alone actor."""
        qualified = full_name(spec.namespace or "", name)
        meant_to_end = self._storage_path == ""
        ref = self._published(qualified, create_stand_alone, name, spec, self._get_if_exists, meant_to_end, lock)
        assert ref is not None
        return ref

    def _published(self, name: str, function: Callable[..., ActorRef | None], *args: Any) -> ActorRef | None:
        """Run a function that finds or creates the actor of a full name, and make ``ray.get_actor`` find it too."""
        try:
            ref = run_in_cluster(function, *args)
        except ValueError:
            # The caller has lost a race for the name, and may call ray.get_actor before the winner has its proxy.
            with contextlib.suppress(ValueError, RayActorError, EnvironmentProblem):
                self._publish(run_in_cluster(find_running_actor, name))
            raise
        if ref is not None:
            self._publish(ref)
        return ref

    def _publish(self, ref: ActorRef) -> None:
        if not self.ready_made:  # a primitive has no interface that a proxy could offer
            publish_proxy(ref)

    def _build_spec(
        self, name: str, space: str | None, first: bytes, code: ClassCode, storage: Storage | None
    ) -> ActorSpec:
        """Return the spec of a stand-alone actor, with the node of its ``scheduling_strategy`` first."""
        settings, affinity = self._settings, self._affinity
        if affinity is not None and not affinity.is_soft:
            if (settings.machines or 1) > 1:
                raise UsageError("an actor that is pinned to one node cannot have machines= above 1. Pass soft=True.")
            if affinity.node_id not in run_in_cluster(first_nodes):
                raise UsageError(f"scheduling_strategy names the node {affinity.node_id}, which is not available.")
            labels = settings.labels | {NODE_ID_LABEL: affinity.node_id}
            settings = msgspec.structs.replace(settings, labels=labels)
        spec = build_actor_spec(self.label, first, code, settings, storage, space, name)
        if affinity is None or affinity.node_id not in run_in_cluster(first_nodes, None, spec.needs):
            return spec
        machines = (*dict.fromkeys((affinity.node_id, *spec.machines)),)[: len(spec.machines)]
        return replace(spec, machines=machines, leader_node=affinity.node_id)

    def _validated_state(self, first: bytes) -> bytes:
        """Return ``first``, the pickle of the initial state, after checking its size.

        Raises:
            StateTooLarge: the state exceeds ``state_bytes``, or what the node's free memory allows.
        """
        max_bytes = shape_for(self._settings.state_bytes).limit
        if len(first) > (
            max_bytes := max_bytes if len(first) < SMALL_STATE_BYTES else min(max_bytes, state_capacity_bytes())
        ):
            raise StateTooLarge(len(first), max_bytes)
        return first

    def _create_in_pool(
        self,
        pool: str,
        value: Any,
        space: str | None,
        name: str,
        actor_id: str,
        storage: Storage | None,
        lock: ConstructionLock | None,
    ) -> Handle | None:
        """Create an actor with the initial state ``value`` in a pool, and return its handle.

        Return None if the actor must be stand-alone instead, for example because its state is too large for a pool.
        """
        state = self._validated_state(pack_initial_state(value))
        if len(state) > MAX_MEMBER_BYTES:
            return None
        settings = self._settings
        key, pooled, version = _describe_for_pool(self._kind, state, self.ready_made)
        record = MemberRecord(
            name=full_name(space or "", name),
            origin=actor_id,
            kind=self.label,
            namespace=space,
            atomic=settings.atomic,
            state_bytes=shape_for(settings.state_bytes).limit,
            ttl=settings.ttl,
            key=key,
            watched=not self.ready_made,
            state=state,
            verify=settings.verify,
            call_deadline=settings.call_deadline,
        )
        new = NewMember(pool, record, pooled, storage, settings.transport)
        ref = run_in_cluster(create_pooled, name, new, self._get_if_exists, self._storage_path == "", lock)
        return None if ref is None else self._make_handle(ref, version)

    def _make_handle(self, info: ActorRef, version: str) -> Handle:
        """Return a handle to an actor that was just created or found.

        Warn, once per class, if the actor does not run ``version``, which is this process's version of the class.
        """
        require_transport(info.log.name, info.spec.transport, self._settings.transport)
        # Even with the same class version, a primitive that an earlier release stored may have an outdated table of
        # methods. Use this process's table.
        if info.spec.present.version == version:
            if info.spec.reads != self._reads:
                info.spec = replace(info.spec, reads=self._reads, returns=returns_of(self._kind))
        # A primitive's class is rayrdma's own, so the user has nothing to deploy.
        elif info.spec.present.version and not self.ready_made and self._kind not in _warned_classes:
            _warned_classes.add(self._kind)
            logger.warning(
                "%r runs a different version of %s, or of its module, than this program. To deploy this version, "
                "call upgrade(%s) on its handle.",
                info.name, self._kind.__name__, self._kind.__name__,
            )  # fmt: skip
        return Handle(info)


EARLIER_FORMS[ReplicatedClass] = ReplicatedClass._as_before_hiding


def _resolved(argument: Any) -> Any:
    return get_result(argument) if isinstance(argument, ray.ObjectRef) else argument


def _describe_for_pool(kind: type, state: bytes, ready_made: bool) -> tuple[str, bytes, str]:
    """Return what a pool needs to load a class: its key, its encoded `PooledClass`, and its version.

    Args:
        state: a pickled instance. The user modules that it refers to are shipped with the class.
        ready_made: True for the state class of a built-in primitive, which needs no user modules.
    """
    if ready_made:
        return _pooled_class(kind, b"", (), True)
    try:
        pickled = dump_with_code(kind)
    except Exception:
        check_globals(kind)
        raise
    return _pooled_class(kind, pickled, user_modules_in(state, kind), False)


@lru_cache(maxsize=256)
def _pooled_class(kind: type, packed: bytes, others: tuple[str, ...], ready_made: bool) -> tuple[str, bytes, str]:
    """Build and cache the result of `_describe_for_pool`.

    Args:
        packed: the pickled class, used only as part of the cache key. For a class defined in a script, it changes when
            the globals that the class uses change.
        others: the names of additional modules to ship.
    """
    code = bundle_class(kind, methods_of(kind), others=others)
    encoded = ENCODE(PooledClass(ENCODE(code), code.version, code.methods, ready_made, code.returns))
    return pooled_class_key(encoded), encoded, code.version


def check_not_function(decorated: object) -> None:
    """Raise UsageError if `replicated` was applied to a function instead of a class."""
    if inspect.isfunction(decorated):
        raise UsageError(
            f"@rayrdma.replicated applies to a class, but {decorated.__name__} is a function. "
            "Make it a method of a class, and decorate the class."
        )
