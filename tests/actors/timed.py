"""Scenarios for the tests of time, links and downtime.

A loaded machine makes anything late and nothing early. The tests therefore bound each time from below exactly, and from
above only generously, or by the best of many attempts.
"""

from dataclasses import replace

from tests.actors.test_host import scenario_of

LAYOUTS = {"one host": ([0, 1, 2],), "a host each": ([0], [1], [2])}


def timed(code, n=3, faults=(), memories=0, *, links=None, duration=None, trace=True, **attributes):
    """Return a scenario in which each process runs ``code(process)``, and decides nothing."""

    async def propose(self, value):
        await code(self.process)

    scenario = scenario_of(None, n, faults, memories, propose=propose, decides=False, problem=(), **attributes)
    return replace(scenario, links=links, duration=duration, trace=trace)


def kinds(observation, *wanted):
    """Return the events of some types, in order."""
    return [event for event in observation.trace if isinstance(event, wanted)]
