"""Ordinary Python in methods, written from the guarantees and without sight of the list of calls known to repeat."""
