"""The public API of replicated actors. Users import these names from `rayrdma`."""
