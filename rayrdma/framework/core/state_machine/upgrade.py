"""Conversion of an actor's state to another version of its class."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeAlias

from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.core.serde.awaitables import loading_into
from rayrdma.framework.core.serde.conversion import SerializedInstance, uses_migrate
from rayrdma.framework.core.serde.decimal_settings import keep_settings, kept_settings
from rayrdma.framework.core.serde.values import check_copyable
from rayrdma.framework.core.state_machine.context import MethodContext
from rayrdma.framework.core.state_machine.outbox_upgrade import check_pending_messages
from rayrdma.framework.earlier import rules
from rayrdma.model.errors import UsageError

VersionLoader: TypeAlias = Callable[[bytes], type]
"""A function that switches this process to a class version, including its modules, and returns the class.

Its argument is that of an ``UPGRADE`` command, or empty for the version that the actor was created with.
"""


def load_no_version(version: bytes) -> type:
    """Raise UsageError. This is the `VersionLoader` of a state machine that cannot be upgraded."""
    raise UsageError("this state machine cannot be upgraded, because it has no loader for other class versions")


def convert_state(
    actor: MethodContext,
    load: VersionLoader,
    old: bytes,
    new: bytes,
    dry_run: bool,
    wrap: Callable[[Any], Any] | None = None,
    loop: ReplicatedLoop | None = None,
) -> Any:
    """Return a copy of an actor's state as an instance of a new class version.

    This process is switched back to the old version's modules before the function returns.

    Args:
        old: the class version that the actor runs now.
        new: the class version to convert to.
        dry_run: whether to also check that the new version accepts the pending messages. Only a dry run may do so,
            because an upgrade that is already in the log must never fail.
        wrap: adds the actor's background tasks to its state, for pickling.
        loop: receives the copies of the state's futures and tasks.

    Raises:
        UsageError: the new state cannot be copied, or the conversion sent or cancelled a message.
    """
    try:
        new_class = load(new)
        fits = rules.FITTED_UPGRADES.holds_for(actor.moment.format)
        # Ask now. If only a data file differs, both versions are one class, and loading the old one changes the answer.
        migrates = uses_migrate(actor.value, new_class) if fits else None
        load(old)  # serializing the old state runs the old version's code, such as __getstate__
        old_state = SerializedInstance(actor.value, new_class, wrap, fits, migrates)
        load(new)
        with loading_into(loop or ReplicatedLoop()):
            value = old_state.rebuild()
        if dry_run and old_state.keeps_old_instance:
            raise UsageError(
                "nothing was upgraded, because an attribute, a task or a callback refers to the instance that migrate "
                "replaces; convert the state in __setstate__ instead"
            )
        if dry_run and old_state.misfit:
            raise UsageError(f"nothing was upgraded, because {old_state.misfit}")
        if kept_settings(value) is None:  # `migrate` returns a new instance
            keep_settings(value, kept_settings(actor.value))
        check_copyable(value)
        if dry_run:
            check_pending_messages(actor.outbox, value, lambda: load(new), lambda: load(old))
        check_sent_nothing(actor)
        return value
    finally:
        actor.outgoing = []
        load(old)


def check_sent_nothing(actor: MethodContext) -> None:
    """Raise UsageError if the conversion of an actor's state has sent or cancelled anything."""
    if actor.outgoing:
        raise UsageError("an upgrade cannot send or cancel messages or calls; do that in a method after the upgrade")
