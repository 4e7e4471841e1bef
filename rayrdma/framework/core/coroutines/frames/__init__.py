"""Pickles suspended coroutines as they are, for the calls and tasks that cannot be run again from their first line.

Rules:
    F1  A base is taken from the frames only where a coroutine would otherwise be evicted, or a call refused. An
        ordinary base also survives an upgrade and another version of Python.
    F2  A frame is stored with its code, which any patch release of that Python runs. Only a library's frame names its
        code by a hash. If that differs, or a name that stored code needs is missing, the load is refused. No stored
        frame depends on the code of the rayrdma that loads it.
    F3  A value that pickle does not copy faithfully is an *obstacle*, and is reported with its variable's name.
        Variables that will never be read again are dropped.
    F4  A loaded frame stays empty until its loop is linked, so a copy that is only inspected runs no ``finally`` block.
    F5  A self-test checks the layout of frames before their first use.
"""

# In releases, this package's name was that of the module with this function.
from rayrdma.framework.core.coroutines.frames.contents import frame_content as frame_content
