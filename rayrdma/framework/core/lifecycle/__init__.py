"""Verified replay of stored batches, for stand-alone actors and pools alike."""
