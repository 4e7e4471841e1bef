"""Finds the framework's constants and functions by name, and replaces them for the duration of a run."""

from functools import cache

from rayrdma.testing.world.linker import framework_modules


@cache
def locate(name):
    """Return the modules or the class that hold ``module.NAME`` or ``module.Class.method``, and the attribute's name.

    ``module`` is the last part of a module's name, so that the tables that use it survive a move to another package.
    The result includes each module that has imported the value by name.

    Raises:
        LookupError: the framework has no such name, or has it twice.
    """
    module_name, first, *method = name.split(".")
    modules = [module for module in framework_modules() if first in vars(module)]
    values = {id(vars(each)[first]): vars(each)[first] for each in modules if each.__name__.endswith(f".{module_name}")}
    value = next(iter(values.values()), None)
    if len(values) != 1 or (method and method[0] not in vars(value)):
        raise LookupError(f"the framework has no single {name}; update the table in tests/simulation that names it")
    if method:
        return (value,), method[0]
    return tuple(module for module in modules if vars(module)[first] is value), first


def current(name):
    """Return the present value of a name that `locate` accepts."""
    owners, attribute = locate(name)
    return vars(owners[0])[attribute]


def replace(world, name, value):
    """Give a name that `locate` accepts another value, until the world ends."""
    owners, attribute = locate(name)
    for owner in owners:
        world.linker.patch(owner, attribute, value)
