"""Stored actors: their records, ownership, replay and backups."""
