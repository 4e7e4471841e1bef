"""`rayrdma explore`: search for schedules that break a protocol."""
