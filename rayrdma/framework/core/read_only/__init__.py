"""The checks that a read-only method changes nothing."""
