"""Expiry and verified replay, which apply to stand-alone actors and to pools alike."""
