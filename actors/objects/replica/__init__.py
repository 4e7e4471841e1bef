"""Runs one replica in this process: its thread, its memories, its write-ahead log and its status."""
