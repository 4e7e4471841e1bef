"""The one-line changes that can be made to a module's functions."""

import ast
from dataclasses import dataclass

COMPARISONS = {
    ast.Lt: ast.LtE,
    ast.LtE: ast.Lt,
    ast.Gt: ast.GtE,
    ast.GtE: ast.Gt,
    ast.Eq: ast.NotEq,
    ast.NotEq: ast.Eq,
    ast.Is: ast.IsNot,
    ast.IsNot: ast.Is,
    ast.In: ast.NotIn,
    ast.NotIn: ast.In,
}
ARITHMETIC = {ast.Add: ast.Sub, ast.Sub: ast.Add}
OPPOSITE_FUNCTIONS = {"min": "max", "max": "min", "any": "all", "all": "any"}
DELETABLE = ast.Expr, ast.AugAssign, ast.Delete, ast.Raise, ast.Break, ast.Continue


@dataclass(frozen=True)
class Change:
    """One line of a file, before and after a mutation. ``path`` starts at the package ``rayrdma``."""

    path: str
    number: int
    function: str
    before: str
    after: str

    def apply(self, text):
        """Return the file's text with this change."""
        lines = text.split("\n")
        if lines[self.number - 1 : self.number] != [self.before]:
            raise ValueError(f"{self.path}:{self.number} has changed since this mutant was drawn; draw new mutants")
        lines[self.number - 1] = self.after
        return "\n".join(lines)

    def __str__(self):
        return f"{self.path}:{self.number} in {self.function}\n  - {self.before.strip()}\n  + {self.after.strip()}"


def changes_in(path, text):
    """Return every change to the bodies of a module's functions, as lists by line number."""
    lines, changes = text.split("\n"), {}
    for function, node in _nodes_in_functions(ast.parse(text), ""):
        for target, replacement in _mutations(node):
            if target.lineno == target.end_lineno:
                line = lines[target.lineno - 1].encode()  # the syntax tree counts bytes
                after = line[: target.col_offset] + replacement.encode() + line[target.end_col_offset :]
                change = Change(path, target.lineno, function, line.decode(), after.decode())
                changes.setdefault(change.number, []).append(change)
    return changes


def _nodes_in_functions(parent, function):
    """Yield each node of a function's body with the function's name. Signatures and assertions are left alone."""
    if isinstance(parent, ast.FunctionDef | ast.AsyncFunctionDef):
        function, children = function or parent.name, parent.body
    else:
        children = (child for child in ast.iter_child_nodes(parent) if child is not getattr(parent, "annotation", None))
    for child in children:
        if not isinstance(child, ast.Assert):
            if function:
                yield function, child
            yield from _nodes_in_functions(child, function)


def _mutations(node):
    """Yield each node that a mutation of ``node`` replaces, with the source text that replaces it."""
    if isinstance(node, ast.If | ast.While | ast.IfExp) and not isinstance(node.test, ast.Constant):
        yield node.test, f"(not ({ast.unparse(node.test)}))"
    if isinstance(node, ast.Compare) and len(node.ops) == 1:
        yield node, _source(ast.Compare(node.left, [COMPARISONS[type(node.ops[0])]()], node.comparators))
    if isinstance(node, ast.BoolOp):
        yield node, _source(ast.BoolOp(ast.Or() if isinstance(node.op, ast.And) else ast.And(), node.values))
        for operand in node.values:
            others = [each for each in node.values if each is not operand]
            yield node, _source(ast.BoolOp(node.op, others) if len(others) > 1 else others[0])
    if isinstance(node, ast.BinOp) and type(node.op) in ARITHMETIC:
        yield node, _source(ast.BinOp(node.left, ARITHMETIC[type(node.op)](), node.right))
    if isinstance(node, ast.Constant) and type(node.value) is bool:
        yield node, str(not node.value)
    if isinstance(node, ast.Constant) and type(node.value) is int:
        yield node, str(node.value + 1)
    if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id in OPPOSITE_FUNCTIONS:
        yield node.func, OPPOSITE_FUNCTIONS[node.func.id]
    if _is_deletable(node):
        yield node, "pass"


def _is_deletable(node):
    if isinstance(node, ast.Assign):  # without its assignment, a local variable would only raise NameError
        return not any(isinstance(each, ast.Name) and isinstance(each.ctx, ast.Store) for each in ast.walk(node))
    is_docstring = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    return isinstance(node, DELETABLE) and not is_docstring


def _source(expression):
    return f"({ast.unparse(expression)})"
