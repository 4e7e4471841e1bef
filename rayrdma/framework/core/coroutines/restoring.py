"""The state machine of a restore, whose stored frames may come from another Python or other libraries (rule F2)."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from msgspec.structs import replace

from rayrdma.framework.core.coroutines.frames.patch_releases import missing_attributes
from rayrdma.framework.core.coroutines.image import Image, read_image
from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from rayrdma.framework.core.serde.awaitables import loading_into
from rayrdma.framework.core.serde.collector import without_collections
from rayrdma.framework.core.state_machine.outbox import Outbox
from rayrdma.model.errors import UsageError
from rayrdma.transports.blobs.pickles import Unpickler


class FramesRefused(UsageError):
    """A stored state has the frames of waiting coroutines, and cannot be loaded here."""


class RestoringMachine(CoroutineMachine):
    """A `CoroutineMachine` that checks the frames that it loads from storage, and raises `FramesRefused`.

    Attributes:
        is_other_release: whether another release of Python may have stored the frames.
    """

    is_other_release = True

    @property
    def has_frames(self) -> bool:
        """Whether the latest base was taken from the frames."""
        return self._base is not None and self._base.loop.has_frames

    def restore(self, data: bytes) -> None:
        version, state, outbox, coroutines = self._split(data)
        if not (coroutines and (image := read_image(coroutines)).loop.has_frames):
            return super().restore(data)
        if version != self.version:
            self._load_version(version)
            self.version = version
        return self.install(replace(image, state=state, outbox=outbox))

    def install(self, image: Image | None, load_value: Callable[[], Any] | None = None, outbox: bytes = b"") -> None:
        # What a command installs, such as an upgraded state, comes from this process.
        if image is None or not image.loop.has_frames or self._is_in_command:
            return super().install(image, load_value, outbox)
        try:
            value = without_collections(self._load_frames, image)
        except Exception as error:  # a missing module, class or function shows as whatever pickle raises
            cause = "" if isinstance(error, UsageError) else f"loading its coroutines raises {type(error).__name__}: "
            raise FramesRefused(f"{cause}{error}") from error
        self.replace_state(value, Outbox(image.outbox))
        return self._finish_install(image)

    def _load_frames(self, image: Image) -> Any:
        """Load an image's coroutines into a new loop, and return its instance."""
        unpickler = Unpickler(image.state)
        with loading_into(self._prepare_loop(image)):
            value = unpickler.load()
        if self.is_other_release:
            check_attributes(unpickler.memo.copy().values())
        return value


def check_attributes(parts: Iterable[object]) -> None:
    """Raise UsageError if a loaded object lacks an attribute that this Python's methods rely on."""
    for name in missing_attributes(parts):
        raise UsageError(f"this Python needs the attribute {name}, which a stored coroutine's object lacks")
