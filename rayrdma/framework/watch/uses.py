"""Reads from a function's bytecode whether it can change a value, so that a large one is compared only then (rule E8).

The analysis follows each name through attributes, lookups and local variables. It errs on one side only: after an
instruction that it does not know, such as one of a later Python, any value may have gone anywhere.
"""

from __future__ import annotations

import dis
import math
import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import pairwise, product
from types import CodeType

from rayrdma.framework.core.read_only.apparent_writes import CHANGING_NAMES

Path = tuple[str, ...]
"""How code has got a value: a variable's name, followed by attributes and `ITEM`s."""
ITEM = "[]"
KEY = "["
"""Begins an `ITEM`, and the constant key that takes its place at the end of a path in `Statement.values`."""
RESULT = "()"
"""Follows the name of a function, with whose result a path begins."""
RETURNED: Path = ("<returned>",)
NEW: Path = ("<new>",)
"""A constant, a literal or the result of an operator."""
_UNKNOWN: Path = ("<unknown>",)
_COMPUTED = "<computed>"
"""Precedes the path of a value of which ``getattr`` has returned an unknown attribute."""
_NULL: Path = ("<null>",)
"""What the interpreter puts beside a function that is not a method."""
CHANGING_FUNCTIONS = frozenset(
    {"heapify", "heappop", "heappush", "heappushpop", "heapreplace", "insort", "insort_left", "insort_right"}
    | {"shuffle", "setattr", "delattr", "setitem", "delitem", "iadd", "iconcat", "ior", "methodcaller", "pack_into"}
    | {"readinto", "copyto", "fill_diagonal", "place", "put", "put_along_axis", "putmask", "exec", "eval"}
    | {"__setattr__", "__delattr__", "__setitem__", "__delitem__", "isub", "iand", "ixor", "imul", "itruediv"}
    | {"SubElement", "Draw"}
)
"""These change an argument."""
_CHANGING_METHODS = CHANGING_NAMES | {
    *("difference_update", "intersection_update", "symmetric_difference_update", "__iadd__", "__ior__"),
    *("fill", "partition", "resize", "byteswap", "frombytes", "fromlist"),
    *("fit", "fit_predict", "fit_transform", "partial_fit", "set_params"),
    *("set", "appendChild", "removeChild", "setAttribute", "putpixel", "paste", "thumbnail", "setdiag", "decompose"),
}
_IN_PLACE = re.compile(r"[a-z]\w*[a-z]_")
"""The methods of PyTorch that change their tensor."""
_ITEM_METHODS = "get", "setdefault", "pop"
_KEEPING_METHODS = "append", "appendleft", "insert", "setdefault"
_IGNORED = "NOP", "EXTENDED_ARG", "PRECALL", "KW_NAMES", "NOT_TAKEN", "RESUME", "TO_BOOL", "FOR_ITER"
_CONSTANTS = "LOAD_CONST", "LOAD_SMALL_INT"
_RESULTS_OF_READS = "CONTAINS_OP", "COMPARE_OP", "IS_OP", "UNARY_NOT", "UNARY_NEGATIVE"
_LOCAL_ACCESSES = re.compile(r"(LOAD|STORE)_FAST(?!_AND_CLEAR)")
_STATEMENT_ENDS = "STORE_", "POP_TOP", "RETURN_", "RAISE_"


@dataclass
class Statement:
    """What one statement does.

    Attributes:
        places: where it stores something.
        stored: for some of those places, the values that it puts there.
        values: what it passes on or stores, once for each time.
        calls: each function, with its arguments.
        inner_code: that of its comprehensions and lambdas.
    """

    places: set[Path] = field(default_factory=set)
    stored: dict[Path, set[Path]] = field(default_factory=dict)
    values: list[Path] = field(default_factory=list)
    calls: list[tuple[Path, list[Path]]] = field(default_factory=list)
    inner_code: list[CodeType] = field(default_factory=list)


class Uses:
    """What one function does with the values that it names.

    Attributes:
        returned: the paths of its results, other than its parameters.
        statements: for `holdings`.
        counters: the `targets` that it only changes as in ``x += 1``, so that they are almost certainly numbers.
        may_view_tensor: whether it takes ``data`` or ``numpy`` of something other than ``self``.
    """

    def __init__(self, code: CodeType, steps: list[dis.Instruction]) -> None:
        self._code = code
        self._stack: list[Path] = []
        self._sources: dict[str, set[Path]] = defaultdict(set)  # what is assigned to each local variable
        self._targets: set[Path] = set()
        self.counters: set[Path] = set()
        self._called: set[Path] = set()
        self.returned: set[Path] = set()
        self.may_view_tensor = False
        self._kept: set[tuple[Path, Path]] = set()  # each attribute or item, with what is stored in it
        self._released: set[Path] = {(name,) for name in code.co_cellvars}  # other code may get hold of these
        self.statements = [Statement()]
        self._keys: dict[int, tuple[Path, str]] = {}  # by the id of a path, the constant key of its last lookup
        for previous, step in pairwise([steps[0], *steps]):
            self._key = previous.argval if previous.opname in _CONSTANTS and not step.is_jump_target else None
            if previous.opname.startswith(_STATEMENT_ENDS) and _line_of(previous) != _line_of(step):
                self.statements.append(Statement())
            if step.opname == "RETURN_VALUE":
                self.statements[-1].places.add(RETURNED)
            self.returned.update(self._stack[-1:] if step.opname == "RETURN_VALUE" else ())
            if step.is_jump_target and step.opname != "FOR_ITER":  # another branch may leave other values
                self._release(len(self._stack))
            if step.opname not in _IGNORED and not (self._load(step) or self._store(step) or self._compute(step)):
                self._release(len(self._stack))
        # The argument ``out`` of NumPy's functions, and ``inplace`` of those of pandas.
        if any(type(each) is tuple and ("out" in each or "inplace" in each) for each in code.co_consts):
            self._targets.add(_UNKNOWN)
        # A method with a computed name may be one that changes its object.
        self._targets |= {each[1:] for path in self._called for each in self.origins(path) if each[0] == _COMPUTED}
        self._targets = {each for path in self._targets for each in self.origins(path)}
        self.counters = {each for path in self.counters for each in self.origins(path)} - self._targets
        self._targets |= self.counters
        self._released = {each for path in self._released for each in self.origins(path)}
        self.returned = {each for path in self.returned for each in self.origins(path) if self.is_outside(each)}
        self._kept = {each for to, value in self._kept for each in product(self.origins(to), self.origins(value))}
        # After ``self.row = ROWS[key]``, a store into ``self.row`` is one into the table.
        self._targets |= {path for path in self._behind(self._targets) if not path[0].endswith(RESULT)}

    @property
    def targets(self) -> set[Path]:
        """What the function changes."""
        return self._targets

    @property
    def passed_on(self) -> set[Path]:
        """What other code gets hold of, including the objects whose methods the function calls."""
        return {*map(self.receiver_of, self._released)}

    def receiver_of(self, path: Path) -> Path:
        """Return the object whose method a path names, unless that is ``self``. Return any other path as it is."""
        is_method = any(path[-1] == each[-1] for each in self._called) and path[:-1] not in ((), ("self",))
        return path[:-1] if is_method else path

    def _behind(self, paths: set[Path]) -> set[Path]:
        """Return what some paths lead to through the values that this function keeps."""
        aliases = [(place, value) for place, value in self._kept if value not in (NEW, _UNKNOWN)]
        return {value + path[len(place) :] for place, value in aliases for path in paths if path[: len(place)] == place}

    def is_outside(self, path: Path) -> bool:
        """Return whether a path begins with something other than a parameter or a local variable."""
        return path[0] not in self._code.co_varnames

    def uses_kept_by(self, keeper: Uses) -> tuple[set[Path], ...]:
        """Return the paths of what another method keeps in ``self``: those that this one changes, and passes on."""
        return tuple({*filter(keeper.is_outside, keeper._behind(each))} for each in (self._targets, self._released))

    def lookups_before_store(self, name: str) -> float:
        """Return how many lookups lead from a name to what the function changes; infinite if it changes nothing."""
        is_kept = any(path[-1] == name for _, path in self._kept)  # then a store through ``self`` may change it
        return 0 if is_kept else _fewest_lookups(name, self._targets)

    def changes(self, parameter: str) -> bool:
        """Return whether the function stores into a parameter's value, or a part of it."""
        return any(path[0] == parameter for path in self._targets)

    def lookups_before_release(self, name: str) -> float:
        """Return how many lookups lead from a name to what the function passes on, returns or puts somewhere."""
        return _fewest_lookups(name, self._released)

    def releases(self, name: str) -> bool:
        """Return whether the function passes a variable's value itself on, or takes its ``__dict__``."""
        paths = self._released | self._targets
        return any(path[-1] == name for path in self._released) or any((name, "__dict__") in pairwise(p) for p in paths)

    def may_store_outside(self, is_actors_method: bool, properties: set[str]) -> bool:
        """Return whether the function may change anything but its actor and the objects that it creates.

        Args:
            properties: those of the actor, which may return a value from outside.
        """
        if any(not properties.isdisjoint(path[1:2]) for path in self._targets):
            return True
        first = self._code.co_varnames[: min(1, self._code.co_argcount)]
        own = {NEW, first} if self._code.co_name in ("__init__", "__post_init__") else {NEW}
        return any(path not in own and not (is_actors_method and path[:1] == first) for path in self._targets)

    def _pop(self) -> Path:
        return self._stack.pop() if self._stack else _UNKNOWN

    def _release(self, count: int) -> None:
        self._pass_on([self._pop() for _ in range(count)])

    def _keep(self, place: Path, value: Path) -> None:
        self._kept.add((place, value))
        self.statements[-1].stored.setdefault(place, set()).add(value)

    def _pass_on(self, paths: list[Path]) -> None:
        self._released.update(paths)
        self.statements[-1].values += [
            (*path[:-1], KEY + self._keys[id(path)][1]) if id(path) in self._keys else path for path in paths
        ]

    def _load(self, step: dis.Instruction) -> bool:
        name, stack = step.opname, self._stack
        if name in _CONSTANTS and type(step.argval) is not slice:
            self.statements[-1].inner_code += [step.argval] * (type(step.argval) is CodeType)
            # ``getattr(value, "name")`` computes no name.
            stack.append((*NEW, step.argval) if type(step.argval) is str and _is_getattr(stack[-3:-1]) else NEW)
        elif name == "PUSH_NULL":
            stack.append(_NULL)
        elif name in ("LOAD_GLOBAL", "LOAD_DEREF", "LOAD_ATTR", "LOAD_METHOD"):
            is_attribute = name in ("LOAD_ATTR", "LOAD_METHOD")
            owner = self._pop() if is_attribute else ()
            self.may_view_tensor |= step.argval in ("data", "numpy") and owner not in ((), ("self",))
            if step.argval in CHANGING_FUNCTIONS:
                self._targets.add(_UNKNOWN)
            elif is_attribute and step.argval in _CHANGING_METHODS:
                self._targets.add(owner)
                self.statements[-1].places.add((*owner, ITEM))
            stack += [(*owner, step.argval), *[_NULL] * (_effect(step) - (not is_attribute))]
        elif accesses := _LOCAL_ACCESSES.findall(name):  # from Python 3.13 on, an instruction may have two
            for access, variable in zip(accesses, names_in(step), strict=True):
                stack.append((variable,)) if access == "LOAD" else self._sources[variable].add(self._pop())
                self.statements[-1].places.update([(variable,)] * (access == "STORE"))
        elif name in ("COPY", "SWAP") and step.argval <= len(stack):
            if name == "COPY":
                stack.append(stack[-step.argval])
            else:
                stack[-1], stack[-step.argval] = stack[-step.argval], stack[-1]
        else:
            return False
        return True

    def _store(self, step: dis.Instruction) -> bool:
        name = step.opname
        if name.endswith(("_GLOBAL", "_DEREF")) and name.startswith(("STORE_", "DELETE_")):
            self._release(name.startswith("STORE_"))
            if step.argval in self._code.co_cellvars:
                self._sources[step.argval].add(_UNKNOWN)
            else:
                self._targets.add(_UNKNOWN)
        elif name in ("STORE_ATTR", "STORE_SUBSCR", "STORE_SLICE", "DELETE_ATTR", "DELETE_SUBSCR"):
            self._release({"ATTR": 0, "SUBSCR": 1, "SLICE": 2}[name.partition("_")[2]])
            self._targets.add(target := self._pop())
            if name.startswith("STORE_"):
                value = self._pop()
                self._keep(place := (*target, step.argval if name == "STORE_ATTR" else ITEM), value)
                self.statements[-1].places.add(place)
                self._pass_on([value])
        elif name == "BINARY_OP" and step.argrepr.endswith("="):  # ``+=`` changes a list or an array in place
            self._release(1)
            is_counter = type(self._key) is int and step.argrepr in ("+=", "-=")
            (self.counters if is_counter else self._targets).add(self._pop())
            self._stack.append(NEW)  # it only goes back to where it came from, so it creates no alias
        else:
            return False
        return True

    def _compute(self, step: dis.Instruction) -> bool:
        name = step.opname
        if name == "BINARY_SUBSCR" or (name == "BINARY_OP" and step.argrepr == "[]"):
            key, container = self._pop(), self._pop()
            if key != NEW:  # it may be a slice, whose items are the container's own
                self._released.add((*container, ITEM))
            self._stack.append(item := (*container, ITEM))
            if type(self._key) is str:
                self._keys[id(item)] = item, self._key
        elif name == "GET_ITER":
            self._stack.append((*self._pop(), ITEM))
        elif name in ("CALL", "CALL_KW"):
            self._call(step.argval + (name == "CALL_KW"))
        elif name in _RESULTS_OF_READS:
            del self._stack[_effect(step) - 1 :]
            self._stack.append(NEW)
        elif name in ("BINARY_OP", "BUILD_LIST", "BUILD_SET", "BUILD_MAP", "BUILD_CONST_KEY_MAP", "BUILD_TUPLE"):
            self._release(1 - _effect(step))
            self._stack.append(NEW)
        elif name in ("DICT_UPDATE", "LIST_EXTEND", "SET_UPDATE"):  # as in ``{**row}``
            self._release(1)
        elif name == "POP_TOP" or name.startswith("POP_JUMP"):
            self._pop()
            self._release(len(self._stack) * (name != "POP_TOP"))
        else:
            return False
        return True

    def _call(self, count: int) -> None:
        arguments = [self._pop() for _ in range(count)][::-1]
        pair = self._pop(), self._pop()
        function = pair[1] if pair[0] == _NULL else pair[0]
        self._called.add(function)
        # The `_NULL` beside an imported module takes that module's place in the path of its function.
        named = (*pair[1], *function[1:]) if function[:1] == _NULL else function
        self.statements[-1].calls.append((named, [*arguments]))
        is_named = (function[:-1] in ((), ("self",)) and function != _UNKNOWN) or function[-1] == "copy"
        result = (function[-1] + RESULT,) if is_named else _UNKNOWN
        if function[1:] and _IN_PLACE.fullmatch(function[-1]):
            self._targets.add(function[:-1])
        if arguments and function[1:] and function[-1] in _KEEPING_METHODS:
            self._keep((*function[:-1], ITEM), arguments[-1])
        if arguments and function[-1] in CHANGING_FUNCTIONS:
            self.statements[-1].places.add(arguments[0])
        if function == ("len",):
            arguments, result = [], NEW
        elif function == ("getattr",) and arguments[1:] and arguments[1][:1] == NEW and arguments[1][1:]:
            self._released.add((*arguments.pop(0), arguments[0][1]))  # the result, which may also be the default
        elif function == ("getattr",) and arguments:
            result = (_COMPUTED, *arguments[0])
        elif function[1:] and function[-1] == "at" and arguments:  # NumPy's, whereas that of pandas is not called
            self._targets.add(arguments[0])
        elif function[1:] and function[-1] in _ITEM_METHODS:
            result = (*function[:-1], ITEM)
        elif function[1:] and function[-1] in ("items", "values", "keys"):
            arguments.append((*function[:-1], ITEM))
        else:
            arguments += pair
        self._pass_on(arguments)
        self._stack.append(result)

    def origins(self, path: Path, followed: frozenset[str] = frozenset()) -> Iterator[Path]:
        """Yield the paths that a path may stand for, with its local variable replaced by what was assigned to that."""
        name, code = path[0], self._code
        if name not in self._sources or name in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]:
            yield path
        if len(followed) > 3:  # the number of paths grows exponentially
            yield from (_UNKNOWN, *((part,) for each in self._sources.values() for source in each for part in source))
        elif name not in followed:
            for source in self._sources.get(name, ()):
                yield from self.origins(source + path[1:], followed | {name})


def uses_of(code: CodeType) -> Uses:
    """Analyze a function."""
    return Uses(code, [*dis.get_instructions(code)])


def with_self(code: CodeType) -> CodeType:
    """Return a method's code with ``self`` as the name of its instance, which is what the analysis looks for."""
    if not code.co_argcount or "self" in (*code.co_varnames, *code.co_cellvars, *code.co_freevars):
        return code
    cells = tuple("self" if name == code.co_varnames[0] else name for name in code.co_cellvars)
    return code.replace(co_varnames=("self", *code.co_varnames[1:]), co_cellvars=cells)


@lru_cache(maxsize=4096)
def changed_parameters(code: CodeType) -> list[str]:
    """Return the parameters of a function whose values it may change itself."""
    uses = uses_of(code)
    return [name for name in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount] if uses.changes(name)]


def names_in(step: dis.Instruction) -> tuple[str, ...]:
    """Return the names of the variables or attributes that an instruction uses."""
    is_named = any(step.opcode in each for each in (dis.hasname, dis.haslocal, dis.hasfree))
    return () if not is_named else step.argval if type(step.argval) is tuple else (step.argval,)


def _line_of(step: dis.Instruction) -> int | None:
    return step.positions.lineno if step.positions else None


def _effect(step: dis.Instruction) -> int:
    return dis.stack_effect(step.opcode, step.arg)


def _is_getattr(pair: list[Path]) -> bool:
    return ("getattr",) in pair


def _fewest_lookups(name: str, paths: set[Path]) -> float:
    return min((path[path.index(name) :].count(ITEM) for path in paths if name in path), default=math.inf)
