"""Reduces PyTorch tensors and optimizers, and keeps what PyTorch's own pickles drop.

For tensors, that is the gradient and which of them share memory. For optimizers, it is every attribute but three.
Stored pickles refer to `new_storage`, `new_tensor` and `set_optimizer_state` by name.
"""

from __future__ import annotations

import copyreg
import sys
from collections.abc import Callable
from importlib import import_module
from typing import Any

from rayrdma.framework.core.serde.refusals import LosesDetail
from rayrdma.framework.core.serde.shared_arrays import bytes_at

_SCHEDULER_MARK = "_wrapped_by_lr_sched"
"""The attribute of the wrapper that a scheduler puts around an optimizer's ``step``, to check the order of calls."""


def torch_reducer(kind: Any) -> Callable[[Any], Any] | None:
    """Return the reducer for a tensor's or an optimizer's class, and None for any other class."""
    if (torch := sys.modules.get("torch")) is None or not hasattr(torch, "optim"):
        return None
    if issubclass(kind, torch.optim.Optimizer) and kind.__getstate__ is torch.optim.Optimizer.__getstate__:
        return _reduce_optimizer
    return reduce_tensor if issubclass(kind, torch.Tensor) else None


class TensorStorage:
    """The memory of a tensor, with ``array`` as a view of its bytes."""

    def __init__(self, storage: Any) -> None:
        # Tensor.numpy() would make the storage unresizable, but only on the replicas that have taken a snapshot.
        self.address: int = storage.data_ptr()
        self.array = bytes_at(self.address, storage.nbytes(), storage)


def new_storage(array: Any, is_shared: bool) -> Any:
    """Return a PyTorch storage with an array's bytes. It uses the array's own memory only if NumPy shares that."""
    tensor = import_module("torch").from_numpy(array)
    return (tensor if is_shared else tensor.clone()).untyped_storage()  # a clone is aligned and can be resized


def new_tensor(
    storage: Any, layout: Any, dtype: Any, kind: type, is_inference: bool, requires_grad: bool, grad: Any, names: Any
) -> Any:
    """Return a tensor or a parameter on a storage. ``layout`` is its offset, shape and strides."""
    torch = import_module("torch")
    with torch.inference_mode(is_inference):
        tensor = torch.empty(0, dtype=dtype, device="cpu").set_(storage, *layout)
        tensor = tensor.requires_grad_(requires_grad) if kind is torch.Tensor else kind(tensor, requires_grad)
    tensor.grad = grad
    vars(tensor).update(names)
    return tensor


def reduce_tensor(tensor: Any) -> Any:
    """Reduce a tensor to its `TensorStorage` and properties. Raise `LosesDetail` if a copy would behave differently."""
    torch = sys.modules["torch"]
    if tensor.device.type != "cpu":
        raise LosesDetail(f"it is a tensor on {tensor.device}", "store tensor.cpu(), and move it where you use it")
    if tensor.grad_fn is not None:
        raise LosesDetail("it is a tensor that is attached to an autograd graph", "store tensor.detach()")
    if tensor._backward_hooks or getattr(tensor, "_post_accumulate_grad_hooks", None):
        raise LosesDetail("it is a tensor with a hook", "remove the hook before the method returns")
    is_plain = type(tensor) in (torch.Tensor, torch.nn.Parameter) and tensor.layout is torch.strided
    if not is_plain or tensor.is_quantized or tensor.is_nested or tensor.is_conj() or tensor.is_neg():
        if tensor.grad is not None:
            raise LosesDetail("it is not a plain dense tensor, and has a gradient", "set its grad to None")
        return NotImplemented
    layout = tensor.storage_offset(), tuple(tensor.shape), tensor.stride()
    properties = tensor.dtype, type(tensor), tensor.is_inference(), tensor.requires_grad, tensor.grad, vars(tensor)
    return new_tensor, (TensorStorage(tensor.untyped_storage()), layout, *properties)


def tensor_content(tensor: Any, reduced: Any) -> list[Any]:
    """Return what a digest covers of a reduced tensor: its elements, but not the rest of its storage."""
    compact = tensor.detach().clone(memory_format=sys.modules["torch"].contiguous_format)
    return [TensorStorage(compact.untyped_storage()).array, tuple(tensor.shape), *reduced[1][2:]]


def storage_content(part: Any) -> list[Any] | None:
    """Return what a digest covers of a storage, whose own pickle contains its address; None for any other value."""
    torch = sys.modules.get("torch")
    if not isinstance(part, (getattr(torch, "TypedStorage", ()), getattr(torch, "UntypedStorage", ()))):
        return None
    storage: Any = getattr(part, "_untyped_storage", part)
    return [TensorStorage(storage.cpu()).array]


def _reduce_optimizer(optimizer: Any) -> Any:
    attributes = dict(vars(optimizer))
    if has_scheduler := hasattr(attributes.get("step"), _SCHEDULER_MARK):
        del attributes["step"]
    create = vars(copyreg)["__newobj__"]
    return create, (type(optimizer),), (attributes, has_scheduler), None, None, set_optimizer_state


def set_optimizer_state(optimizer: Any, state: tuple[dict[str, Any], bool]) -> None:
    """Give an optimizer its attributes. ``state`` also says whether a scheduler had wrapped its ``step``."""

    def step(*args: Any, **kwargs: Any) -> Any:
        optimizer._opt_called = True
        return type(optimizer).step(optimizer, *args, **kwargs)

    attributes, has_scheduler = state
    import_module("torch").optim.Optimizer.__setstate__(optimizer, {"defaults": {}})  # this prepares the class
    vars(optimizer).clear()
    vars(optimizer).update(attributes)
    if has_scheduler:
        setattr(step, _SCHEDULER_MARK, True)
        optimizer.step = step
