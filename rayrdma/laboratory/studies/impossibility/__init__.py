"""Demonstrate Theorem 6.1 of P19: without permission changes, shared memory cannot decide in two delays."""
