"""Mutation testing of the protocols: verify that the explorer and the checks catch every known bug."""
