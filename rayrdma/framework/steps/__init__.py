"""Steps: the functions in which an actor does I/O. The log carries what they return, instead of the actor's state.

Rules:
    S1  A step runs once, and its result or error is logged. Its arguments and its result are copies, so it cannot
        change the state. It has the real clock, randomness, globals and Ray. Outside an actor, in a read and in another
        step it is an ordinary function. Pools refuse steps.
    S2  Calling a ``def`` step runs it at once in the leader, and blocks the actor. Its answer is an *input* of the
        command, which ends its batch. Every replay consumes the inputs in order; one that asks for others, or leaves
        some over, has diverged. The step runs again if its command does, after a lost leader or a rollback.
    S3  Inputs weigh as arguments do, in every history, and large ones are blobs. Past a fixed total, the command drops
        them and is replicated by state. A coroutine that is run again from its first line gets none.
    S4  Awaiting an ``async def`` step, or ``step.remote()``, is an outside call under rules O1 to O3. It runs in a
        *step worker*, which the leader owns. It runs again only if the leader or the worker is lost before its result
        is logged, and fails after three workers that it has lost alone. Cancellation is best effort.
    S5  A step is *abandoned* once a wait for it was cancelled, and nothing in the actor refers to it any more. The
        leader then cancels it, so it is neither started nor repeated. Its thread may continue, but delays no step.
"""
