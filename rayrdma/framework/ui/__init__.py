"""The read-only status page that ``rayrdma ui`` serves."""
