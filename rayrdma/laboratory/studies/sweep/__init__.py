"""`rayrdma sweep`: runs a grid of experiments, saves a row for each, and draws the figures.

A *point* is one combination of a protocol, a topology, a size, a fraction that crashes and a seed. `grid` lists the
points, `measure` runs one, `pools` runs many, and `table` saves their rows. `api` puts these together.
"""
