"""Replicated key-value services: a user writes the servers, and this package supplies the clients and the checks."""
