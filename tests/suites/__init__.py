"""The test suites: which tests each one has, when it must run, and the program that runs it."""
