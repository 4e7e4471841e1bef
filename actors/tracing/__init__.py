"""The trace of a run on Ray, which has the simulator's kinds of event in an order that could have happened.

Each process records its own events (`event_log`), and each memory numbers its operations (`effects`). Nodes share no
clock, so the driver merges these records by causality (`merge`).

A signal would destroy an actor's records, so a traced run stops its processes and memories without one.
"""
