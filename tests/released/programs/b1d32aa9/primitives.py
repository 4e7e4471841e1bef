"""Written for b1d32aa9: the primitives, their async forms, and dead letters."""

from contextlib import suppress

import rayrdma
from rayrdma.testing import SimulatedCluster

with SimulatedCluster(seed=0) as cluster:
    stock, lock = rayrdma.Dict("stock"), rayrdma.Lock("stock-lock", lease=10)
    done, barrier = rayrdma.Counter("done"), rayrdma.Barrier(3, name="round")
    jobs, plans = rayrdma.Queue(maxsize=2, name="jobs"), rayrdma.Agreement("plans")

    async def restock():
        async with lock:
            await stock.set_async("apples", await stock.get_async("apples", 0) + 1)
        await done.add_async(once="restocked")
        return await barrier.wait_async()

    print("parties:", sorted(cluster.run(restock(), restock(), restock())))
    print("stock:", dict(stock), "counted:", done.value(), "locked:", lock.locked())

    jobs.put_nowait_batch(["not a number", "1.5"])
    print("full:", jobs.full())
    while not jobs.empty():
        with suppress(ValueError), jobs.take(max_attempts=2) as job:
            print("done:", float(job))
    print("dead:", [(letter.item, letter.attempts, letter.error) for letter in jobs.dead_letters()])
    print("requeued:", jobs.requeue_dead_letters(), jobs.get())

    print("agreed:", plans.agree("leader", "p1"), plans.agree("leader", "p2"))
    gpus = rayrdma.Semaphore(2, name="gpus")
    first, second = gpus.acquire(), gpus.acquire()
    print("permits:", 0 < first < second, gpus.acquire(blocking=False))
    gpus.release(2)
    election = rayrdma.Election("uploader")
    election.campaign("trainer 3")
    print("leader:", election.leader())
    election.resign()
    print("leader:", election.leader())
