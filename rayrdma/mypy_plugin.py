"""A mypy plugin that types replicated classes and their handles. Enable it with ``plugins = ["rayrdma.mypy_plugin"]``.

mypy ignores what a class decorator returns, so the plugin adds ``remote`` and ``options`` to a decorated class. It also
resolves an attribute of ``Handle[C]`` in the class ``C``. Whatever it cannot resolve keeps the type ``Any``.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from mypy.errorcodes import ATTR_DEFINED
from mypy.nodes import Decorator, OverloadedFuncDef, SymbolNode, TypeInfo, Var
from mypy.plugin import AttributeContext, ClassDefContext, MethodSigContext, Plugin
from mypy.plugins.common import add_attribute_to_class
from mypy.subtypes import find_member
from mypy.typeops import type_object_type
from mypy.types import (
    AnyType,
    CallableType,
    FunctionLike,
    Instance,
    Overloaded,
    ParamSpecType,
    Type,
    TypeOfAny,
    TypeType,
    TypeVarType,
    UnionType,
    UnpackType,
    get_proper_type,
)
from mypy.typevars import fill_typevars_with_any

API = "rayrdma.framework.api"
DECORATOR = f"{API}.decorator.replicated"
REPLICATED_CLASS = f"{API}.replicated_class.ReplicatedClass"
HANDLE = f"{API}.handle.Handle"
METHOD = f"{API}.handle.Method"

CLASS_MEMBERS = ("remote", "options", "__wrapped__")
"""The members of `ReplicatedClass` that a decorated class gains."""
METADATA_KEY = "rayrdma"
"""Marks a decorated class in its metadata, which mypy keeps in its cache."""
ANY = AnyType(TypeOfAny.special_form)


class ReplicatedPlugin(Plugin):
    """The hooks that mypy calls, each with the full name of a decorator, an attribute or a method."""

    def get_class_decorator_hook_2(self, fullname: str) -> Callable[[ClassDefContext], bool] | None:
        return _mark_decorated if fullname == DECORATOR else None

    def get_class_attribute_hook(self, fullname: str) -> Callable[[AttributeContext], Type] | None:
        name = fullname.rpartition(".")[2]
        return partial(self._class_member, name) if name in CLASS_MEMBERS else None

    def get_attribute_hook(self, fullname: str) -> Callable[[AttributeContext], Type] | None:
        owner, _, name = fullname.rpartition(".")
        return partial(self._handle_member, name) if owner == HANDLE else None

    def get_method_signature_hook(self, fullname: str) -> Callable[[MethodSigContext], FunctionLike] | None:
        if fullname == f"{REPLICATED_CLASS}.remote":
            return lambda context: self._constructor(_type_argument(context.type), context.default_signature)
        owner, _, name = fullname.rpartition(".")
        is_call = owner == METHOD and name in ("__call__", "call_async", "remote")
        return partial(self._call, name) if is_call else None

    def _class_member(self, name: str, context: AttributeContext) -> Type:
        """Return the type of one of `CLASS_MEMBERS`, as in ``Inventory.remote``."""
        cls = context.type
        if isinstance(cls, TypeType) and isinstance(cls.item, Instance):
            info = cls.item.type
        elif isinstance(cls, FunctionLike) and cls.is_type_obj():
            info = cls.type_object()
        else:
            return context.default_attr_type
        cls = TypeType(fill_typevars_with_any(info))
        if METADATA_KEY not in info.metadata or (stand_in := self._instance(REPLICATED_CLASS, cls)) is None:
            return context.default_attr_type
        member = get_proper_type(find_member(name, stand_in, stand_in)) or ANY
        return self._constructor(cls, member) if name == "remote" and isinstance(member, CallableType) else member

    def _constructor(self, cls: Type, remote: CallableType) -> FunctionLike:
        """Return the signature ``remote`` with the constructor's parameters, and a handle as its result."""
        cls = get_proper_type(cls)
        actor = cls.item if isinstance(cls, TypeType) else ANY
        remote = remote.copy_modified(ret_type=self._instance(HANDLE, actor) or ANY)
        if not isinstance(actor, Instance):
            return remote
        init = type_object_type(actor.type, lambda name: self._instance(name) or actor)
        return self._signature(init, lambda _: remote.ret_type) if isinstance(init, FunctionLike) else remote

    def _handle_member(self, name: str, context: AttributeContext) -> Type:
        """Return the type of an attribute of a handle. Report an error if the actor has no such method or property."""
        actor, handle = get_proper_type(_type_argument(context.type)), context.type
        if not (isinstance(actor, Instance) and isinstance(handle, Instance)) or name.startswith("__ray_"):
            return context.default_attr_type
        symbol = actor.type.get(name)
        # An implicit attribute is one that a method assigns through `self`.
        if symbol is None or symbol.implicit or (name in CLASS_MEMBERS and isinstance(symbol.node, Var)):
            is_open = actor.type.fallback_to_any or actor.type.fullname == "builtins.object"
            passed_hasattr = handle.extra_attrs is not None and name in handle.extra_attrs.attrs
            if not (is_open or passed_hasattr or handle.type.get(name)):
                message = f'The actor "{actor.type.name}" has no method or property "{name}"'
                context.api.fail(message, context.context, code=ATTR_DEFINED)
            return context.default_attr_type
        if isinstance(symbol.node, Var) and handle.type.get(name):  # a field does not hide the handle's own `status`
            return context.default_attr_type
        member = get_proper_type(find_member(name, actor, actor)) or ANY
        if _is_property(symbol.node):
            return member
        return (self._instance(METHOD, member) or ANY) if isinstance(member, FunctionLike) else ANY

    def _call(self, name: str, context: MethodSigContext) -> FunctionLike:
        """Return the signature of a `Method`'s direct call, ``call_async`` or ``remote``."""
        method = get_proper_type(_type_argument(context.type))
        if not isinstance(method, FunctionLike):
            return context.default_signature
        if name == "call_async":
            return self._signature(method, lambda result: self._instance("typing.Coroutine", ANY, ANY, result) or ANY)
        # The result of `remote` depends on `num_returns`. With `ANY`, mypy would pick the first overload of `ray.get`.
        return self._signature(method, lambda result: AnyType(TypeOfAny.explicit) if name == "remote" else result)

    def _signature(self, function: FunctionLike, returns: Callable[[Type], Type]) -> FunctionLike:
        """Return a signature that also accepts ObjectRefs. ``returns`` maps the awaited result to the return type."""
        items: list[CallableType] = []
        for item in function.items:
            item, result = item.with_unpacked_kwargs(), get_proper_type(item.ret_type)
            is_async = isinstance(result, Instance) and result.type.fullname == "typing.Coroutine"
            awaited = result.args[2] if isinstance(result, Instance) and is_async else result
            arguments = [self._or_object_ref(argument) for argument in item.arg_types]
            # With the fallback `type`, mypy would take a constructor's signature for the class itself.
            fallback = self._instance("builtins.function") or item.fallback
            items.append(item.copy_modified(arg_types=arguments, ret_type=returns(awaited), fallback=fallback))
        return items[0] if len(items) == 1 else Overloaded(items)

    def _or_object_ref(self, argument: Type) -> Type:
        if isinstance(get_proper_type(argument), AnyType | ParamSpecType | UnpackType):
            return argument
        ref = self._instance("ray.ObjectRef", argument if isinstance(argument, TypeVarType) else ANY)
        return argument if ref is None else UnionType.make_union([argument, ref])

    def _instance(self, fullname: str, *arguments: Type) -> Instance | None:
        """Return an instance of a class, or None if mypy's configuration skips the class's module."""
        symbol = self.lookup_fully_qualified(fullname)
        if symbol is None or not isinstance(symbol.node, TypeInfo):
            return None
        return Instance(symbol.node, arguments[: len(symbol.node.type_vars)])


def _mark_decorated(context: ClassDefContext) -> bool:
    """Mark a decorated class, and declare `CLASS_MEMBERS` so that mypy calls the hook that types them."""
    info = context.cls.info
    info.metadata[METADATA_KEY] = {}
    for name in CLASS_MEMBERS:
        if (symbol := info.get(name)) is None:
            add_attribute_to_class(context.api, context.cls, name, ANY)
        elif symbol.implicit:  # the class assigns `self.options`, which mypy would refuse to read through the class
            info.names[name] = symbol.copy()
            info.names[name].implicit = False
    return True


def _type_argument(generic: Type) -> Type:
    generic = get_proper_type(generic)
    return generic.args[0] if isinstance(generic, Instance) and generic.args else ANY


def _is_property(node: SymbolNode | None) -> bool:
    return (
        node.var.is_property
        if isinstance(node, Decorator)
        else isinstance(node, OverloadedFuncDef) and node.is_property
    )


def plugin(version: str) -> type[Plugin]:
    """Return the plugin's class. mypy calls this function with its own version."""
    return ReplicatedPlugin
