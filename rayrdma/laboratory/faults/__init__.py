"""The faults that can be injected into a run. They are plain data, shared by the simulator and the Ray engine."""
