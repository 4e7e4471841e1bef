"""The workloads in SimPy, with a Store for each process. Nothing is encoded, copied or checked."""

from collections import defaultdict

import simpy

from benchmarks.laboratory.workloads import DEGREE, MEMORIES, SLEEP_MS, TIMEOUT_MS


class Simulation:
    def __init__(self, workload):
        self.n, self.repeats, self.neighbours = workload.n, workload.repeats, workload.neighbours
        self.env = simpy.Environment()
        self.inboxes = [simpy.Store(self.env) for _ in range(self.n)]
        self.memories = [{} for _ in range(MEMORIES)]

    def send(self, sender, to, message):
        # A timeout with a callback is cheaper than a process for each message.
        self.env.timeout(1, (to, (sender, message))).callbacks.append(self.deliver)

    def deliver(self, timeout):
        to, arrival = timeout.value
        self.inboxes[to].put(arrival)

    def ring(self, id):
        for lap in range(self.repeats):
            if id == 0:
                self.send(id, 1, (lap,))
            _, token = yield self.inboxes[id].get()
            if id != 0:
                self.send(id, (id + 1) % self.n, token)

    def rounds(self, id):
        heard = defaultdict(int)
        for round in range(self.repeats):
            vote = round, id % 2
            for other in range(self.n):
                self.send(id, other, vote)
            while heard[round] < self.n:
                _, vote = yield self.inboxes[id].get()
                heard[vote[0]] += 1

    def flood(self, id):
        seen = set()

        def spread(rumour):
            seen.add(rumour[0])
            for neighbour in self.neighbours[id]:
                self.send(id, neighbour, rumour)

        if id == 0:
            for number in range(self.repeats):
                spread((number,))
        for _ in range(DEGREE * self.repeats):
            _, rumour = yield self.inboxes[id].get()
            if rumour[0] not in seen:
                spread(rumour)

    def registers(self, id):
        # An operation takes effect between its request and its response.
        for lap in range(self.repeats):
            memory = self.memories[lap % MEMORIES]
            yield self.env.timeout(1)
            memory[id] = lap
            yield self.env.timeout(1)
            yield self.env.timeout(1)
            yield self.env.timeout(1, memory.get((id + 1) % self.n))

    def timers(self, id):
        for lap in range(self.repeats):
            yield self.env.timeout(SLEEP_MS)
            self.send(id, (id + 1) % self.n, (lap,))
            yield self.inboxes[id].get() | self.env.timeout(TIMEOUT_MS)


def simulate(workload):
    simulation = Simulation(workload)
    program = getattr(simulation, workload.name)
    processes = [simulation.env.process(program(id)) for id in range(workload.n)]
    simulation.env.run(simulation.env.all_of(processes))  # raises if a process never ends
