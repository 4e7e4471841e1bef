"""`rayrdma sweep`: runs a grid of experiments, saves a row for each, and draws the figures.

A *point* is one combination of a protocol, a topology, a size, a fraction that crashes, a seed and a value of each
axis of ``--vary``. `grid` lists the points, `measure` runs one, `pools` runs many, and `table` saves their rows.
`page` draws the figures, and `api` puts these together.
"""
