"""Runs one replica in this process: its thread, its memories, its journal and its status.

A *memory* is one copy of the actor's replicated log. Start reading at `runner`, which assembles the other modules.
"""
