"""Adapters that keep the state of other libraries in replicated actors. Each needs the extra of the same name."""
