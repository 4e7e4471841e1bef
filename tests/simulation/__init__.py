"""One combined workload with faults, which runs the shipped runtime in the simulated world under a seed."""
