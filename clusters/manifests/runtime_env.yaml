# Ships rayrdma and its dependencies (other than Ray) to a cluster that does not have them installed.
py_modules: [rayrdma]  # relative to where you run `ray job submit`; run `make setup` first to compile the kernels
excludes: [__pycache__]
pip:
  - blake3>=1
  - cloudpickle>=3
  - filelock>=3.13
  - greenlet>=3.1
  - lazy-loader>=0.6
  - msgspec>=0.21
  - numpy>=1.26
  - psutil>=6
  - pynacl>=1.6
  - pyzmq>=26
  - rich>=13
  - typer>=0.18
  - xxhash>=3.4
