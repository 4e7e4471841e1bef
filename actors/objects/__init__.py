"""The replicated-actor framework. `api` and `primitives` are public; docs/architecture.md describes the rest."""
