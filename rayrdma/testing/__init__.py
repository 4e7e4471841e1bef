"""Test replicated actors in a deterministic simulation, without Ray."""
