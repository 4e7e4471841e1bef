"""The client protocol of the log, without I/O. Drivers own the connections, and pass in the time and the nonces."""
