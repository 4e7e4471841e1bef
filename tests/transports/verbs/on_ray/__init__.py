"""Replicated actors over verbs on real Ray. They run in User-Mode Linux: ``python -m tests.guest actors``."""
