"""Batch simulation of HBO (hybrid Ben-Or consensus) for up to 100,000 processes, each phase on whole arrays.

`kernels` makes the random draws and receives messages, `shard` holds a range of the processes, and `rounds` drives the
shards through the phases. None of them depends on whether the shards run in this process or each in its own Ray actor.
"""
