# Brings this package to a Ray cluster that does not have it, with what it needs beside Ray.
py_modules: [rayrdma]  # the folder, from where `ray job submit` is called; `make setup` has compiled its kernels
excludes: [__pycache__]
pip:
  - cloudpickle>=3
  - msgspec>=0.19
  - numpy>=1.26
  - pynacl>=1.6
  - pyzmq>=26
  - rich>=13
  - typer>=0.12
