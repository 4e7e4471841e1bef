"""Benchmarks. Results are reported relative to a baseline that is measured in the same run on the same host."""
