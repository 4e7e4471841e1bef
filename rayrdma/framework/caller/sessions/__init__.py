"""Direct calls to an actor's leader: sessions, retries and failover, either blocking or on an event loop.

Start reading at `session_pool`, which describes the path of a call.
"""
