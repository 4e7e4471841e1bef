"""Raft (Ongaro and Ousterhout, USENIX ATC'14) as a key-value service. The laboratory supplies the clients.

    rayrdma run examples/services/raft.py:Raft,clients=8 --duration 1s --links latency=0.05,cpu=0.01
    rayrdma explore examples/services/raft.py:Raft,local_reads=true

Assumes: a majority of the servers is up; a server that restarts keeps its stable storage. Messages may be lost, delayed
and reordered. Only progress assumes anything about time: a round trip must be shorter than the election timeout.

Claims: the service is linearizable. A request takes four message delays. With n servers, it costs the leader 2n
messages: the request, an append to each follower, their responses, and the reply.

Why it is safe: a server votes once in a term, so a term has at most one leader. A leader commits an entry of its own
term once a majority stores it. Every later leader needs a vote from that majority, which it gets only with a log that
is at least as recent, so it has the entry. Reads pass through the log like writes.

Limits: the leader sends each request on at once, and batches only for a follower that is behind. There are no
snapshots and no changes of membership, and stable storage takes no time.
"""

from rayrdma import KeyValueStore, Record, Request, Service, majority

MAX_ENTRIES_PER_APPEND = 256


class Entry(Record, frozen=True):
    term: int
    request: Request | None  # None in the entry with which a leader begins its term


class RequestVote(Record, frozen=True):
    term: int
    last: tuple[int, int]  # the term of the candidate's last entry, and the length of its log


class Vote(Record, frozen=True):
    term: int
    is_granted: bool


class Append(Record, frozen=True):
    term: int
    start: int  # the index of the first entry, counted from 0
    previous_term: int
    entries: tuple[Entry, ...]
    committed: int


class Appended(Record, frozen=True):
    term: int
    is_accepted: bool
    length: int  # how much of the log matches the leader's or, after a refusal, may match it


class Raft(Service):
    name = "raft"
    messages = (RequestVote, Vote, Append, Appended)
    needs_memories = False
    elects = False
    recovers = True

    min_timeout = 150.0
    max_timeout = 300.0
    heartbeat = 50.0
    local_reads = False  # a bug if True: the leader answers reads from its own state, which may be stale

    async def serve(self) -> None:
        process = self.process
        self.peers = [server for server in self.servers if server != process.id]
        self.term, self.voted_for = process.stable.get("vote", (0, None))
        self.log: list[Entry] = []
        while (entry := process.stable.get(f"entry {len(self.log)}")) is not None:
            self.log.append(entry)
        self.store, self.committed = KeyValueStore(), 0
        self.role = "follower"
        self.leader: int | None = None
        self.reset_timeout()
        with process.nursery() as tasks:
            tasks.start(self.watch_leader())
            tasks.start(self.send_heartbeats())
            if process.id == 0 and self.term == 0:  # so that a measurement does not begin with a timeout
                self.start_election()
            while True:
                self.handle(*await process.receive(Request, RequestVote, Vote, Append, Appended))

    def handle(self, sender: int, message: Request | RequestVote | Vote | Append | Appended) -> None:
        if not isinstance(message, Request) and message.term > self.term:
            self.role, self.leader = "follower", None
            self.save_vote(message.term, None)
        match message:
            case Request():
                self.on_request(message)
            case Append():
                self.on_append(sender, message)
            case Appended():
                self.on_appended(sender, message)
            case RequestVote():
                self.on_request_vote(sender, message)
            case Vote():
                self.on_vote(sender, message)

    # Stable storage

    def save_vote(self, term: int, voted_for: int | None) -> None:
        self.term, self.voted_for = self.process.stable["vote"] = term, voted_for

    def save_entry(self, index: int, entry: Entry) -> None:
        """Make ``entry`` the last of the log, at ``index``."""
        while len(self.log) > index:
            self.log.pop()
            del self.process.stable[f"entry {len(self.log)}"]
        self.log.append(entry)
        self.process.stable[f"entry {index}"] = entry

    def term_before(self, index: int) -> int:
        return self.log[index - 1].term if index else 0

    # Elections

    def reset_timeout(self) -> None:
        self.deadline = self.process.now() + self.process.rng.uniform(self.min_timeout, self.max_timeout)

    async def watch_leader(self) -> None:
        while True:
            # A reset can also bring the deadline forward, but never to less than `min_timeout` from now.
            deadline, left = self.deadline, self.deadline - self.process.now()
            await self.process.sleep(min(left, self.min_timeout))
            if self.role == "leader":
                self.reset_timeout()
            elif self.deadline == deadline and left <= self.min_timeout:
                self.start_election()

    def start_election(self) -> None:
        self.role, self.leader, self.votes = "candidate", None, set[int]()
        self.save_vote(self.term + 1, self.process.id)
        self.reset_timeout()
        for peer in self.peers:
            self.process.send(peer, RequestVote(self.term, self.last()))
        self.on_vote(self.process.id, Vote(self.term, True))

    def last(self) -> tuple[int, int]:
        return self.term_before(len(self.log)), len(self.log)

    def on_request_vote(self, candidate: int, message: RequestVote) -> None:
        is_granted = message.term == self.term and self.voted_for in (None, candidate) and message.last >= self.last()
        if is_granted:
            self.save_vote(self.term, candidate)
            self.reset_timeout()
        self.process.send(candidate, Vote(self.term, is_granted))

    def on_vote(self, voter: int, message: Vote) -> None:
        if self.role == "candidate" and message.term == self.term and message.is_granted:
            self.votes.add(voter)
            if len(self.votes) >= majority(len(self.servers)):
                self.role, self.leader = "leader", self.process.id
                self.sent = dict.fromkeys(self.peers, len(self.log))
                self.matched = dict.fromkeys(self.peers, 0)
                self.replicate(None)  # only an entry of this term can commit those of earlier terms

    # The leader

    def on_request(self, request: Request) -> None:
        if self.role != "leader":
            self.redirect(request, self.leader)
        elif self.local_reads and request.operation == "read":
            self.reply(request, self.store.values.get(request.key))
        else:
            self.replicate(request)

    def replicate(self, request: Request | None) -> None:
        self.save_entry(len(self.log), Entry(self.term, request))
        for peer in self.peers:
            self.send_entries(peer)
        if not self.peers:
            self.commit(len(self.log))

    async def send_heartbeats(self) -> None:
        """Keep the followers from timing out. One that has missed the last entries refuses, and gets them again."""
        while True:
            await self.process.sleep(self.heartbeat)
            if self.role == "leader":
                for peer in self.peers:
                    self.send_entries(peer)

    def send_entries(self, peer: int) -> None:
        start = self.sent[peer]
        entries = tuple(self.log[start : start + MAX_ENTRIES_PER_APPEND])
        self.sent[peer] = start + len(entries)  # the next append does not wait for the response to this one
        self.process.send(peer, Append(self.term, start, self.term_before(start), entries, self.committed))

    def on_appended(self, peer: int, message: Appended) -> None:
        if self.role != "leader" or message.term != self.term:
            return
        if message.is_accepted:
            self.matched[peer] = max(self.matched[peer], message.length)
            stored = sorted([len(self.log), *self.matched.values()])[-majority(len(self.servers))]
            if self.term_before(stored) == self.term:
                self.commit(stored)
        elif message.length >= self.matched[peer]:  # otherwise a later append has overtaken this refusal
            self.sent[peer] = min(self.sent[peer], message.length)
        if self.sent[peer] < len(self.log):
            self.send_entries(peer)

    # Every server

    def on_append(self, leader: int, message: Append) -> None:
        if message.term < self.term:
            self.process.send(leader, Appended(self.term, False, len(self.log)))
            return
        self.role, self.leader = "follower", leader
        self.reset_timeout()
        if message.start > len(self.log):
            self.process.send(leader, Appended(self.term, False, len(self.log)))
        elif self.term_before(message.start) != message.previous_term:
            self.process.send(leader, Appended(self.term, False, self.committed))
        else:
            for index, entry in enumerate(message.entries, message.start):
                # A late append must not remove the entries that have arrived since.
                if index == len(self.log) or self.log[index].term != entry.term:
                    self.save_entry(index, entry)
            length = message.start + len(message.entries)
            self.commit(min(message.committed, length))
            self.process.send(leader, Appended(self.term, True, length))

    def commit(self, length: int) -> None:
        """Apply the log up to ``length``. The leader answers the requests that it has received itself."""
        for entry in self.log[self.committed : length]:
            self.committed += 1
            if entry.request is not None:
                result = self.store.apply(entry.request)
                if self.role == "leader" and entry.term == self.term:
                    self.reply(entry.request, result)
