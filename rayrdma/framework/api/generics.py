"""What makes `Handle`, `Method` and `ReplicatedClass` generic for type checkers, without changing them at run time."""

from __future__ import annotations

from types import GenericAlias
from typing import TYPE_CHECKING, Any

__all__ = ["ClassLike", "Generic", "T_co"]


class _Subscriptable:
    """Allows a subscript, as in ``Handle[Inventory]``.

    `typing.Generic` would also add ``__parameters__``, which would make every decorated class look generic.
    """

    def __class_getitem__(cls, arguments: Any) -> GenericAlias:
        return GenericAlias(cls, arguments)


if TYPE_CHECKING:
    from builtins import type as ClassLike  # pyright accepts only a `type` as a base class or in `isinstance`
    from typing import Generic

    from typing_extensions import TypeVar

    T_co = TypeVar("T_co", covariant=True, default=Any)  # the default keeps a bare `Handle` valid in strict mode
else:
    ClassLike, Generic, T_co = object, _Subscriptable, Any
