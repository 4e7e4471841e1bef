"""The Ray actors that `rayrdma.laboratory.bench` times."""
