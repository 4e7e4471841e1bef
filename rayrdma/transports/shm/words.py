"""The constants of `kernels.c`: field offsets, bit masks and return codes.

`setup.py` passes all of them to the C compiler as macros.

A *word* is a 64-bit integer. A *holder* (a register, the permission or a process) owns one buffer, which its word
names. A region's *latest word* identifies its most recent write. An *instance* is one numbered run of a protocol.
"""

from __future__ import annotations

# The bits of a region's latest word and of its holder words: a sequence number above a buffer index.
BUFFER_MASK = 0xFFFFFF
SEQUENCE_MASK = -0x1000000
SEQUENCE_ONE = 0x1000000

# The fields of a region's header, as byte offsets from its start. The latest word has its own cache line.
LATEST = 0
REGISTERS = 64
PERMISSION = 72  # holds the offset of the permission's word from the start of the region
FIRST_PROCESS = 80  # this field and the next two: offsets of the first process's word, first buffer and crash word
FIRST_BUFFER = 88
CRASH_WORD = 96
BUFFER_STRIDE = 104
REGION_HEADER = 128  # the holder words start here: first the registers', then the permission's, then the processes'

# The fields of a buffer's header, which the value follows. A buffer of zeros has never been written.
LENGTH = 0
WRITTEN_IN = 8  # the instance in which the value was written, with its bits inverted
HELD_AS = 16  # the writer's holder word when it filled the buffer; the next field is that word's offset
COMES_FROM = 24
GOES_TO = 32  # the offset of the target holder's word; the next field is that word's value before the write
INSTEAD_OF = 40
BUFFER_HEADER = 48

# The bits of a process's rights.
READ = 1
WRITE = 2
READ_WRITE = READ | WRITE

# The maximum number of memories that one call can write to.
MAX_BATCH = 31

# The fields of a context, which says which process accesses which regions. It lives in that process's private memory.
PROCESS = 0
INSTANCE = 8
LIMIT = 16  # the maximum size of a register's value in bytes
MEMORIES = 24
REGIONS = 32  # the region's address in each of the memories
RESULT = REGIONS + 8 * MAX_BATCH  # the start of the area that receives what was read

# The result of reading a permission starts with three words: the permission's version word, its instance, and whether
# the memory is alive. Each process's rights follow.
PERMISSION_HEADER = 24

# Outcome codes. A function that can also return a length negates them.
DONE = 0
NEVER_WRITTEN = 1
REFUSED = 2
CRASHED = 3
OUTCOME_BITS = 2
OVERTAKEN = 1  # a permission change lost the race against another one
