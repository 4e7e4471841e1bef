"""Large values, which the log, snapshots and storage name instead of containing them.

Rules:
    V1  A large buffer or pickle consists of immutable *blobs*. A blob's id is a hash of its content, and a node keeps
        one file for it. A *bundle* is a serialized value that names blobs.
    V2  A bundle is written to a memory only after that memory's node has *pinned* its blobs, and to storage only after
        its blobs are durable. A command's arguments are on a majority before it executes.
    V3  Whoever names a blob has its content, and recreates its file if that is missing. A replica fetches the blobs
        that it lacks before it uses an entry or a snapshot.
    V4  A blob's file is deleted once it is neither pinned nor mapped by a process. A pin ends when its entry or
        snapshot is obsolete.
    V5  Each load of a bundle gets its own, writable buffers. A full /dev/shm is an error, and never a signal.
"""
