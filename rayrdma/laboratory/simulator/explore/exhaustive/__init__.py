"""Exhaustive search of all schedules of a small system. It explores states, so each state is expanded only once."""
