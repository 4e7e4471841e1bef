"""Tests over verbs run where pyverbs and a device are, in a guest, or on a stub of both; elsewhere they cannot load."""

import importlib.util
import sys

collect_ignore_glob = [] if importlib.util.find_spec("pyverbs") else ["test_*.py"]
collect_ignore = [] if "tests.transports.verbs.stub" in sys.modules else ["test_cards.py"]
