"""Process-level utilities: background failures, fork hooks, spinning, threads and subprocess calls."""
