"""Mutation testing with mutants that nobody has chosen: ``python -m tests.simulation.mutation``.

The listed mutants in `tests.simulation.mutants` show that the checks catch the bugs that somebody has thought of. These
are drawn at random from the lines that the workload executes, so their score estimates how many of the others it would.
"""
