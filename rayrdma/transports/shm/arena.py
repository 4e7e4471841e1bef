"""An arena: many memories in one file, so that a process needs one descriptor and one mapping for all of them.

The file starts with an index: the number of memories, their ids in ascending order, and the offset of each. A memory
has the bytes of a segment that has a file of its own.
"""

from __future__ import annotations

import mmap
import struct
from array import array
from bisect import bisect_left
from collections.abc import Mapping
from functools import cache
from itertools import accumulate
from pathlib import Path

from .layout import DESCRIPTION, PREAMBLE, SegmentLayout, round_up
from .segment import Segment, allocate_file, initialize, map_file

WORD_BYTES = 8


class Arena:
    """The memories of one file, mapped into this process. Use `create` or `attach` to get one.

    The mapping stays valid for as long as this object, one of its segments or one of their endpoints exists.
    """

    def __init__(self, path: Path, mapping: mmap.mmap) -> None:
        self.path = path
        self._mapping = mapping
        (count,) = struct.unpack_from("q", mapping)
        index = memoryview(mapping)[WORD_BYTES : WORD_BYTES * (1 + 2 * count)].cast("q")
        self._ids, self._starts = index[:count], index[count:]
        self._segments: dict[int, Segment] = {}
        self._parse_layout = cache(SegmentLayout.from_description)

    @classmethod
    def create(cls, path: str | Path, layouts: Mapping[int, SegmentLayout], instance: int) -> Arena:
        """Create memories with empty registers that accept operations of ``instance``.

        Args:
            layouts: the layout of each memory, by its id.
        Raises:
            NoRoom: the file system does not have enough space. No file is left behind.
            UsageError: the file already exists.
        """
        ids = sorted(layouts)
        index_bytes = round_up(WORD_BYTES * (1 + 2 * len(ids)))
        *starts, size = accumulate((layouts[id].size for id in ids), initial=max(index_bytes, DESCRIPTION))
        mapping = allocate_file(Path(path), size, [(0, size)], memories=len(ids))
        mapping.write(array("q", [len(ids), *ids, *starts]))
        first_with: dict[SegmentLayout, int] = {}
        for id, start in zip(ids, starts, strict=True):
            layout = layouts[id]
            if (first := first_with.setdefault(layout, start)) == start:
                initialize(mapping, layout, instance, start)
            else:  # a segment holds only relative offsets, and a copy is much faster
                mapping.move(start, first, layout.size)
        return cls(Path(path), mapping)

    @classmethod
    def attach(cls, path: str | Path) -> Arena:
        """Map the memories that `create` has returned in another process.

        Raises:
            BadSegment: the file is missing, or belongs to another user.
        """
        return cls(Path(path), map_file(Path(path)))

    def segment(self, id: int) -> Segment:
        """Return one of the memories. Its path does not exist, and only names the files of its long values."""
        if id not in self._segments:
            self._segments[id] = self._find(id)
        return self._segments[id]

    def _find(self, id: int) -> Segment:
        position = bisect_left(self._ids, id)
        if position == len(self._ids) or self._ids[position] != id:
            raise KeyError(f"{self.path} has no memory {id}")
        start = self._starts[position]
        *_, described = struct.unpack_from(PREAMBLE, self._mapping, start)
        layout = self._parse_layout(self._mapping[start + DESCRIPTION : start + DESCRIPTION + described])
        return Segment(self.path.with_name(f"memory-{id}"), self._mapping, layout, start)
