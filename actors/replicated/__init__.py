"""The replicated-actor framework. `api` and `primitives` are public; docs/architecture.md describes the rest.

docs/glossary.md defines the terms that these modules share, such as pool, member, memory, manager and epoch.
"""
