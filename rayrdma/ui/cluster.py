"""Reads what a request shows from the connected Ray cluster, with the functions that the commands use."""

from __future__ import annotations

from rayrdma.actors.replicated.api.cluster_status import collect_statuses, one_line_errors
from rayrdma.actors.replicated.api.inspection import CallInfo, describe_call, list_calls
from rayrdma.actors.replicated.directory.namespaces import running_actor_names
from rayrdma.actors.replicated.persistence.pool_replay import POOL_NAME_PREFIX
from rayrdma.ui.actor_views import actor_page, overview
from rayrdma.ui.call_views import calls_section
from rayrdma.ui.markup import Query
from rayrdma.ui.readings import Reading, Readings

_read_names = one_line_errors()(running_actor_names)
_read_statuses = one_line_errors()(collect_statuses)
_read_calls = one_line_errors()(list_calls)


@one_line_errors()
def _read_call(actor: str, call_id: str, variables: bool) -> CallInfo:
    return describe_call(actor, call_id, variables=variables)


class ClusterPage:
    """The page of the connected cluster."""

    def __init__(self) -> None:
        self.readings = Readings()

    def render(self, query: Query) -> str:
        """Return the HTML for a request, within seconds even if nothing responds."""
        return self._actor(query) if query.actor else self._overview(query)

    def _overview(self, query: Query) -> str:
        names = self.readings.start(_read_names).latest()
        # One read for each actor or pool, so that a silent one does not hide the others.
        reads = {name: self.readings.start(_read_statuses, name) for name in names.value or ()}
        return overview(query, names, {name: read.latest() for name, read in reads.items()})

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
