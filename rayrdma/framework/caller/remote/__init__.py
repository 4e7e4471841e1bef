"""``.remote()`` calls: the caller's process sends them to the leader, and keeps their results.

Rules:
    R1  A call is sent once. Passing its reference to Ray forwards the result, and never repeats the call.
    R2  Ray's functions accept these references, and behave as before unless one of them is involved.
"""
