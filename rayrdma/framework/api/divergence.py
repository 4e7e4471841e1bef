"""Resolves a divergence that no replica can repair."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from rayrdma.framework.api.handle import Handle
from rayrdma.framework.core.consensus.interface import ACCEPT_STATE
from rayrdma.framework.core.state_machine.context import forbid_in_method
from rayrdma.model.errors import UsageError


def accept_state(actor: Handle, timeout: float | None = None, *, repair: Callable[[Any], object] | None = None) -> None:
    """Let an actor that raises `StateDiverged` continue from its current state.

    That state does not reflect the acknowledged call that the error names, so callers may have seen a result that is no
    longer true. Suspended calls are cancelled, unless they have a ``call_id``, have awaited a step, have made a
    ``.remote()`` call, or come from a replicated actor.

    If the actor has not diverged, this function only copies the leader's state to the followers.

    Args:
        actor: the actor's handle.
        timeout: the seconds to wait. None waits indefinitely.
        repair: changes the instance of a diverged actor first, for example to remove a value that cannot be pickled.
    Raises:
        UsageError: ``actor`` is not the handle of a replicated actor, or the caller is a replicated method.
    """
    forbid_in_method("accept a state")
    if not isinstance(actor, Handle) or actor._info.spec.is_pool:
        raise UsageError(f"accept_state takes the handle of one actor, not {actor!r:.80}; see rayrdma.get_actor")
    # A repeatable call needs no probe first, which would fail if the difference has stalled a move out of a pool.
    actor._router.call(ACCEPT_STATE, () if repair is None else (repair,), {}, timeout, False, repeatable=True)
