"""The replicated-actor framework. `api` and `primitives` are public.

docs/maintainers/architecture.md describes the other packages.
docs/reference/glossary.md defines the terms that these modules share, such as pool, member, memory, manager and epoch.
"""
