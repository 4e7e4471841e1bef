"""Choose the transports of a live run, and of `rayrdma doctor`, from what `route_probe` has found to work.

Memory operations use the first of verbs, shared memory, TCP and Ray. Messages use ZeroMQ, or else Ray.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from rayrdma.actors.route_probe import Route, Site
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.transports.links import CARRIER
from rayrdma.transports.ray_channel import CHANNEL
from rayrdma.transports.tcp import TCP

AUTO, VERBS, SHM = "auto", "verbs", "shm"


class Rejection(NamedTuple):
    """Why a faster transport is not used. It has ``failed`` if the user had reason to expect it to work."""

    transport: str
    why: str
    failed: bool = False


class Choice(NamedTuple):
    """The transport from one site to another, and why it is none of the faster ones."""

    transport: str
    rejections: tuple[Rejection, ...] = ()


class TransportChooser:
    """The choices for one run.

    Args:
        wanted: the requested transport, or "auto".
        routes: the result of `survey`. "ray-channel" needs none.
        host: the identity of the coordinator's host, which maps shared memory too.
    """

    def __init__(self, wanted: str, routes: Mapping[tuple[Site, Site], Route], host: str) -> None:
        self._wanted, self._routes, self._host = wanted, routes, host

    def for_memory(
        self, memory: Site, processes: Collection[Site], counts: bool = False, avoids_verbs: str = ""
    ) -> dict[Site, Choice]:
        """Return the transport by which the processes of each site reach a memory.

        Args:
            counts: whether the memory must count its operations, because it is planned to crash at one of them.
            avoids_verbs: why "auto" must not choose verbs for this run; empty if it may.
        Raises:
            EnvironmentProblem: the requested transport does not work.
            UsageError: shm was requested across hosts, or the transport cannot count operations.
        """
        is_one_host = all(site.host == self._host for site in (memory, *processes))
        if self._wanted == AUTO:
            choices = self._fastest(memory, processes, is_one_host, avoids_verbs)
        else:
            for process in processes:
                self._check_wanted(process, memory, is_one_host)
            choices = dict.fromkeys(processes, Choice(self._wanted))
        for transport, _ in choices.values():
            if counts and transport in (VERBS, SHM):
                raise UsageError(
                    f"over {transport} a memory cannot count its operations, so it cannot crash at one; "
                    "give a time (m0@0.5) or use --transport tcp or ray-channel"
                )
        return choices

    def _fastest(
        self, memory: Site, processes: Collection[Site], is_one_host: bool, avoids_verbs: str
    ) -> dict[Site, Choice]:
        no_verbs = {
            site: Rejection(VERBS, avoids_verbs) if avoids_verbs else self._reject_verbs(site, memory)
            for site in processes
        }
        no_shm = ""
        if not is_one_host:
            no_shm = "the run's actors are on several hosts"
        elif None in no_verbs.values():  # a device's atomics are not atomic with respect to a CPU's
            no_shm = "other processes use the memory's RDMA device"
        choices = {}
        for site, rejection in no_verbs.items():
            if rejection is None:
                choices[site] = Choice(VERBS)
            elif not no_shm:
                choices[site] = Choice(SHM, (rejection,))
            else:
                choices[site] = self._over_network(TCP, site, memory, rejection, Rejection(SHM, no_shm))
        return choices

    def _reject_verbs(self, process: Site, memory: Site) -> Rejection | None:
        for site in memory, process:
            if site.no_device:
                return Rejection(VERBS, f"on {site.node}, {site.no_device}", memory.has_card and process.has_card)
        # The memory's host executes the operations of processes without verbs, so its device must also reach itself.
        for site in memory, process:
            if why := self._routes[site, memory].no_verbs:
                return Rejection(VERBS, f"RDMA from {site.node} to {memory.node} failed: {why}", failed=True)
        return None

    def _over_network(self, transport: str, source: Site, target: Site, *rejections: Rejection) -> Choice:
        """Return a transport that needs an open TCP port if it has one, and otherwise Ray."""
        if why := self._no_tcp(source, target):
            return Choice(CHANNEL, (*rejections, Rejection(transport, why, failed=True)))
        return Choice(transport, rejections)

    def _no_tcp(self, source: Site, target: Site) -> str:
        why = self._routes[source, target].no_tcp
        return why and f"{source.node} cannot connect to {target.node} ({why}); open all TCP ports between the nodes"

    def _check_wanted(self, process: Site, memory: Site, is_one_host: bool) -> None:
        if self._wanted == SHM and not is_one_host:
            raise UsageError("the shm transport needs all actors on one host; use --transport auto")
        if self._wanted == VERBS:
            if why := memory.no_device or process.no_device:
                raise EnvironmentProblem(f"the verbs transport needs an RDMA device on every node: {why}")
            if rejection := self._reject_verbs(process, memory):
                raise EnvironmentProblem(f"{rejection.why}, or use --transport auto")
        if self._wanted == TCP and (why := self._no_tcp(process, memory)):
            raise EnvironmentProblem(f"{why}, or use --transport auto")

    def for_messages(self, sender: Site, receiver: Site) -> Choice:
        """Return the transport for messages in a run on several nodes. On one node, ZeroMQ needs no port."""
        return Choice(CHANNEL) if self._wanted == CHANNEL else self._over_network(CARRIER, sender, receiver)


def describe_fallbacks(choices: Iterable[Choice]) -> list[str]:
    """Return one line for each transport that has failed. A cause usually affects many pairs, so it names the first."""
    lines: dict[str, str] = {}
    for transport, rejections in choices:
        for rejection in rejections:
            if rejection.failed:
                failed = TCP if rejection.transport == CARRIER else rejection.transport
                lines.setdefault(failed, f"from {failed} to {transport}: {rejection.why}")
    return [*lines.values()]
