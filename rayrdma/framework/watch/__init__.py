"""Watches a leader's writes for anything that a replay might not repeat, and for changes outside the instance."""
