"""Finds the background tasks that a constructor starts. Like `declared`, this reads bytecode and runs nothing."""

from __future__ import annotations

from collections.abc import Iterator
from inspect import getattr_static, iscoroutinefunction, unwrap
from itertools import accumulate, takewhile
from types import CodeType, FunctionType

from rayrdma.framework.core.serde.declared import Step, construction_code, steps_of

_TASK_STARTERS = frozenset({"create_task", "ensure_future", "call_soon", "call_later", "call_at"})
_NAMING_STEPS = "LOAD_GLOBAL", "LOAD_ATTR", "LOAD_METHOD"


def new_task(old: type, new: type) -> str:
    """Return the name of a background task that a new version's constructor starts, and no method of the old one."""
    started = _tasks_of(new, construction_code(new))
    if not started:
        return ""
    members = (member for base in old.__mro__ for member in vars(base).values())
    methods = [
        each for member in members if type(member) is FunctionType and type(each := unwrap(member)) is FunctionType
    ]
    # If an old method starts the task, that is how the user has started it in the existing instances.
    return min(started - _tasks_of(old, methods), default="")


def _code_in(code: CodeType) -> Iterator[CodeType]:
    """Yield some code and its comprehensions."""
    yield code
    for inner in code.co_consts:
        if isinstance(inner, CodeType) and inner.co_name.endswith(("comp>", "expr>")):
            yield from _code_in(inner)


def _tasks_of(cls: type, functions: list[FunctionType]) -> set[str]:
    """Return the names of what some methods pass to `_TASK_STARTERS`, and of the async functions that they call."""
    found = set()
    for function in functions:
        steps = [step for code in _code_in(function.__code__) for step in steps_of(code)]
        nested = [each.co_name for each in function.__code__.co_consts if isinstance(each, CodeType)]
        for index, step in enumerate(steps):
            if step.name not in _NAMING_STEPS:
                continue
            if step.value in _TASK_STARTERS:
                # In ``create_task(self.worker.run(1))``, that is the last name of the chain that follows.
                first, *others = (each for each in steps[index + 1 :] if each.name != "PUSH_NULL")
                chain = [first, *takewhile(lambda each: each.name in ("LOAD_ATTR", "LOAD_METHOD"), others)]
                # A variable holds a coroutine that was created elsewhere, unless it names a nested function.
                if chain[-1].name != "LOAD_LOCAL" or chain[-1].value in nested:
                    found.add(chain[-1].value if type(chain[-1].value) is str else step.value)
            # A helper may start the task. Only a name that is about to be called takes a second place on the stack.
            elif step.effect == 1 + (step.name == "LOAD_GLOBAL"):
                is_global = step.name == "LOAD_GLOBAL"
                called = function.__globals__.get(step.value) if is_global else getattr_static(cls, step.value, None)
                if iscoroutinefunction(called) and not _is_awaited(steps, index):
                    found.add(step.value)
    return found


def _is_awaited(steps: list[Step], index: int) -> bool:
    """Return whether the result of the call that starts at an index is awaited at once."""
    depths = accumulate(step.effect for step in steps[index + 1 :])
    end = next((at for at, depth in enumerate(depths, index + 1) if depth < 0), index)
    return any(step.name == "GET_AWAITABLE" for step in steps[end + 1 : end + 2])
