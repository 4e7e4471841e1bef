"""The public primitives, such as `Dict`, `Queue` and `Lock`. Users import them from `rayrdma`."""
