"""The commands for one running actor: ``calls``, ``cancel``, ``forget``, ``show`` and ``stop``."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Annotated, TypeVar

import typer
from rich.console import Console

from rayrdma.cli.actors import RayAddressOption
from rayrdma.cli.codes import BLOCKED
from rayrdma.cli.options import AsJson
from rayrdma.cli.output import print_command_result
from rayrdma.framework.core.inspection.display import format_duration, group_calls, printable, without_colours
from rayrdma.framework.core.inspection.records import CANCELLED, CANCELLING, CallInfo
from rayrdma.framework.core.inspection.state import StateView

T = TypeVar("T")
CALLS_PER_GROUP = 5
ALL_RETAINED = 1 << 62
ActorName = Annotated[str, typer.Argument(help="Name of a running actor, as rayrdma status shows it.")]
Timeout = Annotated[float, typer.Option(min=0.1, max=86_400, help="Seconds to wait for each response of the actor.")]
ID_HELP = "An id that rayrdma calls lists, or the name of a task."


def calls(
    actor: ActorName,
    call_id: Annotated[str | None, typer.Argument(metavar="ID", help=ID_HELP)] = None,
    variables: Annotated[
        bool, typer.Option("--variables", help="With an ID, show the variables too. They may hold secrets.")
    ] = False,
    everything: Annotated[
        bool, typer.Option("--all", help="List every call, and not only the newest 1,000 retained results.")
    ] = False,
    as_json: AsJson = False,
    address: RayAddressOption = None,
    timeout: Timeout = 5.0,
) -> None:
    """List an actor's waiting, failed and retained calls and tasks. With an ID, show its stack, error or result.

    Calls that wait at the same line form a group. The smallest group comes first, because it often has the stuck call.
    """
    if variables and call_id is None:
        raise typer.BadParameter("--variables needs the ID of a call")
    from rayrdma.framework.api import inspection  # imported late: imports Ray

    with _connected(address):
        if call_id is None:
            retained = ALL_RETAINED if everything else inspection.RETAINED_CALLS
            found = inspection.list_calls(actor, retained=retained, timeout=timeout)
            print_command_result(found, as_json, _printer(partial(_listing, everything)))
        else:
            call = inspection.describe_call(actor, call_id, variables=variables, timeout=timeout)
            print_command_result(call, as_json, _printer(_details))


def cancel(
    actor: ActorName,
    call_id: Annotated[str, typer.Argument(metavar="ID", help=ID_HELP)],
    force: Annotated[bool, typer.Option("--force", help="Also interrupt the cleanup of an earlier cancel.")] = False,
    as_json: AsJson = False,
    address: RayAddressOption = None,
    timeout: Timeout = 5.0,
) -> int:
    """Cancel a waiting call or task, and what it awaits. Exit with code 2 if it has ended in another way.

    If the call blocks the actor, its leader is killed. The running steps of other calls are then repeated.
    """
    from rayrdma.framework.api.inspection import cancel_call  # imported late: imports Ray
    from rayrdma.framework.core.inspection.steps import AWAITS_ITS_THREAD

    with _connected(address):
        call = cancel_call(actor, call_id, force=force, timeout=timeout)
    prospect = (
        "its worker is replaced within minutes" if call.awaits == AWAITS_ITS_THREAD else "--force interrupts that"
    )
    outcomes = {CANCELLED: "is cancelled", CANCELLING: f"is being cancelled, and awaits {call.awaits}; {prospect}"}
    line = f"{call_id} {outcomes.get(call.state, f'was not cancelled, and is {call.state}')}"
    print_command_result(call, as_json, _printer(lambda _: [line]))
    return 0 if call.state in outcomes else BLOCKED


def forget(
    actor: ActorName,
    call_ids: Annotated[list[str] | None, typer.Argument(metavar="ID...", help="Call ids of finished calls.")] = None,
    older_than: Annotated[
        float | None,
        typer.Option(min=0, metavar="SECONDS", help="Instead of IDs, forget all calls that ended this long ago."),
    ] = None,
    as_json: AsJson = False,
    address: RayAddressOption = None,
    timeout: Timeout = 5.0,
) -> None:
    """Drop the kept results of call ids, to make room in an actor. A repeat of a forgotten id runs again."""
    if bool(call_ids) == (older_than is not None):
        raise typer.BadParameter("pass either IDs or --older-than; --older-than 0 forgets all finished calls")
    from rayrdma.framework.api.inspection import forget_calls  # imported late: imports Ray

    with _connected(address):
        count = forget_calls(actor, call_ids or None, older_than=older_than, timeout=timeout)
    line = f"forgot {count:,} {'call' if count == 1 else 'calls'}"
    print_command_result({"name": actor, "forgotten": count}, as_json, _printer(lambda _: [line]))


def show(
    actor: ActorName,
    attribute: Annotated[
        str, typer.Argument(help="A part of the state, such as orders or \"orders['a-1'].items\".")
    ] = "",
    as_json: AsJson = False,
    address: RayAddressOption = None,
    timeout: Timeout = 5.0,
) -> None:
    """Show the first 100 attributes or items of an actor's state, or of a part of it. None of its code runs."""
    from rayrdma.framework.api.inspection import show_state  # imported late: imports Ray

    with _connected(address):
        print_command_result(show_state(actor, attribute, timeout=timeout), as_json, _printer(_state))


def stop(
    actor: ActorName,
    delete: Annotated[bool, typer.Option("--delete", help="Also delete the actor's stored data, for good.")] = False,
    as_json: AsJson = False,
    address: RayAddressOption = None,
) -> None:
    """Stop an actor or a pool. A stored one keeps its data and restarts at its next use; any other loses its state."""
    from rayrdma.framework.api.inspection import stop_actor  # imported late: imports Ray

    with _connected(address):
        storage = stop_actor(actor, delete=delete)
    line = f"stopped {actor}; " + (f"its data remain in {storage}" if storage else "its state is gone")
    print_command_result({"name": actor, "storage": storage}, as_json, _printer(lambda _: [line]))


@contextmanager
def _connected(address: str | None) -> Iterator[None]:
    from rayrdma.framework.api.cluster_status import one_line_errors
    from rayrdma.system.ray_support.cluster import AUTO_ADDRESS, ray_session

    with ray_session(address or AUTO_ADDRESS), one_line_errors():
        yield


def _printer(lines: Callable[[T], Iterable[str]]) -> Callable[[Console, T], None]:
    return lambda _, found: print("\n".join(printable(line.rstrip()) for line in lines(found)))


def _listing(everything: bool, found: list[CallInfo]) -> Iterator[str]:
    if not found:
        yield "no call or task is waiting, has failed or is retained"
        return
    yield ", ".join(f"{count:,} {state}" for state, count in Counter(call.state for call in found).most_common())
    for group in group_calls(found):
        yield ""
        yield from _group(group, len(group) if everything else CALLS_PER_GROUP)


def _group(group: list[CallInfo], limit: int) -> Iterator[str]:
    first = group[0]
    place = f" at {first.location}" if first.location else ""
    version = f", code {first.version}" if first.version else ""
    yield f"{first.function or 'unknown'}: {len(group):,} {first.state}{place}{version}"
    shown = group[:limit]
    labels = [printable(f"{call.id}  {call.name}".rstrip()) for call in shown]
    width = max(map(len, labels))
    for label, call in zip(labels, shown, strict=True):
        age = "" if call.started is None else f"{format_duration(time.time() - call.started)} old"
        what = f"awaits {call.awaits}" if call.awaits else " ".join(without_colours(call.error).split())
        yield f"  {label:{width}}  {age:>11}  {what}"
    if len(group) > limit:
        yield f"  and {len(group) - limit:,} more; --all lists them"


def _details(call: CallInfo) -> Iterator[str]:
    yield f"{call.id}: {call.state}"
    times = {"started": call.started, "ended": call.ended, "expires": call.expires}
    facts = {
        "function": call.function,
        "name": call.name,
        **{label: time.strftime("%F %T", time.localtime(at)) for label, at in times.items() if at},
        "code": call.version,
        "awaits": call.awaits,
        "result": call.result,
    }
    yield from (f"  {label:10}{text}" for label, text in facts.items() if text)
    if call.stack or call.traceback:
        yield f"{'Stack' if call.stack else 'Traceback'} (most recent call last):"
    for frame in call.stack:
        yield f'  File "{frame.file}", line {frame.line}, in {frame.function}'
        yield from [f"    {frame.source}"] if frame.source else ()
        yield from (f"      {name} = {text}" for name, text in frame.variables.items())
    for text in filter(None, (call.traceback, call.error)):
        yield from without_colours(text).split("\n")


def _state(view: StateView) -> Iterator[str]:
    yield f"{view.name or 'self'}: {_kind(view)}"
    if not view.entries:
        yield f"  {view.value}"
    for entry in view.entries:
        yield f"  {entry.name}: {_kind(entry)} = {entry.value}"
    if view.length is not None and view.length > len(view.entries):
        yield f"  and {view.length - len(view.entries):,} more; name one in brackets"


def _kind(view: StateView) -> str:
    return view.kind if view.length is None else f"{view.kind} of {view.length:,}"
