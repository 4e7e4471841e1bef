"""The caller's side of an actor. It imports nothing that hosts one.

Start reading at `call_router`, through which every call of a handle passes. It uses `refs` to reach an actor,
`sessions` to speak the client protocol, and `remote` for ``.remote()`` calls.
"""
