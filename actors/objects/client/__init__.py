"""Direct calls to the leader: sessions, retries and failover, blocking or on an event loop."""
