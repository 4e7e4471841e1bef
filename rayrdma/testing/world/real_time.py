"""Holds the real functions of `time` during a simulation, so that pickle can still find them by name."""
