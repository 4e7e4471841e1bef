"""Parsing and validation of user input: text files, references to protocols and behaviours, and scenarios."""
