"""Reads what a request shows from the connected Ray cluster, with the functions that the commands use."""

from __future__ import annotations

from rayrdma.framework.api.cluster_status import collect_statuses, one_line_errors, statuses_of
from rayrdma.framework.api.handle import Handle
from rayrdma.framework.api.inspection import CallInfo, describe_call, list_calls
from rayrdma.framework.caller.refs.actor_ref import find_running_actor
from rayrdma.framework.directory.namespaces import running_actors
from rayrdma.framework.persistence.pool_replay import POOL_NAME_PREFIX
from rayrdma.framework.spec.diagnosis import has_current_figures
from rayrdma.framework.spec.status import Status
from rayrdma.framework.ui.actor_views import Statuses, actor_page, overview
from rayrdma.framework.ui.call_views import calls_section
from rayrdma.framework.ui.markup import Query
from rayrdma.framework.ui.readings import Reading, Readings

WAIT_PER_ACTOR_S, MAX_EXTRA_WAIT_S = 0.02, 2.0
"""How much longer the overview waits for each actor, and in all. Their reads share this process's interpreter lock."""

_read_names = one_line_errors()(running_actors)
_read_listed = one_line_errors()(statuses_of)
_read_statuses = one_line_errors()(collect_statuses)
_read_calls = one_line_errors()(list_calls)


@one_line_errors()
def _read_call(actor: str, call_id: str, variables: bool) -> CallInfo:
    return describe_call(actor, call_id, variables=variables)


@one_line_errors()
def _read_workflows(actor: str, listed: list[str]) -> list[CallInfo]:
    return list_calls(Handle(find_running_actor(actor, listed)), retained=0)


def _has_workflows(status: Status) -> bool:
    return bool(status.tasks.calls or status.tasks.background or status.tasks.failed)


def _may_hide_workflows(name: str, reading: Statuses) -> bool:
    """Return whether an actor may have workflows that its status does not count."""
    if name.startswith(POOL_NAME_PREFIX) or reading.value == []:  # a pool has none, nor has an actor that has stopped
        return False
    return not reading.value or reading.age_s is not None or not has_current_figures(reading.value[0])


class ClusterPage:
    """The page of the connected cluster."""

    def __init__(self) -> None:
        self.readings = Readings()

    def render(self, query: Query) -> str:
        """Return the HTML for a request, within seconds even if nothing responds."""
        return self._actor(query) if query.actor else self._overview(query)

    def _overview(self, query: Query) -> str:
        names = self.readings.start(_read_names).latest()
        running = names.value or {}
        # One read for each actor or pool, so that a silent one does not hide the others.
        reads = {name: self.readings.start(_read_listed, name, listed=listed) for name, listed in running.items()}
        extra_wait_s = min(MAX_EXTRA_WAIT_S, WAIT_PER_ACTOR_S * len(reads))
        statuses = {name: read.latest(extra_wait_s) for name, read in reads.items()}
        return overview(query, names, statuses, self._workflows(running, statuses) if query.find.strip() else {})

    def _workflows(
        self, running: dict[str, list[str]], statuses: dict[str, Statuses]
    ) -> dict[str, Reading[list[CallInfo]]]:
        """Return the calls of each actor that may have some. A filter needs them, as a status lacks their ids."""
        searches = {
            name: self.readings.start(_read_workflows, name, listed=running[name])
            for name, reading in statuses.items()
            if reading.value and _has_workflows(reading.value[0])
        }
        unknown = [name for name, reading in statuses.items() if _may_hide_workflows(name, reading)]
        return dict.fromkeys(unknown, Reading()) | {name: read.latest() for name, read in searches.items()}

    def _actor(self, query: Query) -> str:
        statuses = self.readings.start(_read_statuses, query.actor).latest()
        # Neither a pool nor its actors have coroutines.
        if not statuses.value or statuses.value[0].pool or query.actor.startswith(POOL_NAME_PREFIX):
            return actor_page(query, statuses)
        calls = self.readings.start(_read_calls, query.actor)
        call: Reading[CallInfo] = Reading()
        if query.call:
            call = self.readings.start(_read_call, query.actor, query.call, bool(query.variables)).latest()
        return actor_page(query, statuses, calls_section(query, calls.latest(), call))
