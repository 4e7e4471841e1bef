"""Gives a replicated method its clock and randomness from the log, detects its effects, and silences its replays."""
