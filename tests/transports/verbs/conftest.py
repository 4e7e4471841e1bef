"""Tests over verbs run where pyverbs and a device are, in a guest, or on a stub of both; elsewhere they cannot load."""

import importlib.util

collect_ignore_glob = [] if importlib.util.find_spec("pyverbs") else ["test_*.py"]
