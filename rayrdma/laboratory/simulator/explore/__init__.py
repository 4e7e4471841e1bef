"""The explorer, which searches for schedules that break a protocol and shrinks those that it finds."""
