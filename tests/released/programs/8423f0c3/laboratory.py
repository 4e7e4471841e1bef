"""Written for 8423f0c3: the modules that its manual imports from `rayrdma.laboratory`."""

from importlib import import_module

from rayrdma import make_topology
from rayrdma.laboratory.checks.omega import leaders
from rayrdma.laboratory.simulator.kernel import Kernel
from rayrdma.laboratory.simulator.run import observe
from rayrdma.laboratory.simulator.schedule import Timely
from rayrdma.laboratory.studies.scale.run import ScaleConfig, run_scale
from rayrdma.model.graph import complete
from rayrdma.protocols.omega import Omega

MOVED = {
    "checks.history": "History",
    "checks.linearizability": "check_linearizability",
    "checks.specifications": "Register",
    "experiment": "Experiment",
    "simulator.kernel": "Kernel",
    "studies.scale.run": "run_scale",
}

kernel = Kernel(Omega, [None] * 3, 3, Timely(7, 3, (1,), loss=0.0), (), graph=complete(3), trace=True)
kernel.run(5000)
kernel.close()
print(sorted(leaders(observe(kernel)).items()))

ring = make_topology("ring", processes=8)
print(run_scale(ScaleConfig(ring, coin="common", engine="sim", seed=1)).rounds)

for module, name in MOVED.items():
    old, new = import_module(f"rayrdma.{module}"), import_module(f"rayrdma.laboratory.{module}")
    print(name, getattr(old, name) is getattr(new, name))
for package in "bench", "faults", "inputs", "mutants", "results":
    import_module(f"rayrdma.laboratory.{package}")
