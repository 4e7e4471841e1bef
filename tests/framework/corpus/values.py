"""Values that a replay might not reproduce. No method returns its value, so only the state shows a difference."""

import collections
import ctypes
import datetime
import functools
import gc
import itertools
import os
import random
import resource
import secrets
import ssl
import sys
import tempfile
import threading
import time
import uuid
from pathlib import Path

import nacl.utils
import numpy as np

from tests.framework.corpus.subject import Awaiting, Subject

LIBC = ctypes.CDLL(None)
SYSTEM_RANDOM, MODULE_RANDOM, MODULE_GENERATOR = random.SystemRandom(), random.Random(), np.random.default_rng()
INSTANCE_ID, STARTED_AT, PID = uuid.uuid4().hex, time.time_ns(), os.getpid()
SETTINGS = {"secret": os.urandom(8).hex()}
TAGS = [f"tag {number}" for number in range(40)]

NUMBERS, SEEN, COUNTS, FREE = itertools.count(), [], collections.Counter(), collections.deque(range(100))
LOCAL = threading.local()
last_number = 0


def numbers():
    yield from range(100)


def new_counter():
    number = 0

    def count():
        nonlocal number
        number += 1
        return number

    return count


GENERATOR, next_number = numbers(), new_counter()


@functools.cache
def cached_key():
    return uuid.uuid4().hex


def with_default(key=uuid.uuid4().hex):  # noqa: B008
    return key


def count_in_default(calls=[]):  # noqa: B006
    calls.append(None)
    return len(calls)


class Job:
    created = 0

    def __init__(self, number=0):
        self.number = number


class Values(Subject):
    """The inputs that the leader sees. Each call of a ``counter`` must get a number of its own."""

    def clock_time(self):
        self.notes.append((time.time(), time.monotonic(), datetime.datetime.now()))

    def clock_perf_counter(self):
        self.notes.append(time.perf_counter_ns())

    def clock_process_time(self):
        self.notes.append(time.process_time_ns())

    def clock_gettime(self):
        self.notes.append(time.clock_gettime_ns(time.CLOCK_BOOTTIME))

    def clock_numpy_now(self):
        self.notes.append(np.datetime64("now"))

    def entropy_random(self):
        self.notes.append((random.random(), uuid.uuid4(), secrets.token_hex(), os.urandom(8)))

    def entropy_system_random(self):
        self.notes.append(SYSTEM_RANDOM.random())

    def entropy_new_random(self):
        self.notes.append(random.Random().random())

    def entropy_module_random(self):
        self.notes.append(MODULE_RANDOM.random())

    def entropy_new_numpy_generator(self):
        self.notes.append(np.random.default_rng().random())

    def entropy_module_numpy_generator(self):
        self.notes.append(MODULE_GENERATOR.random())

    def entropy_getrandom(self):
        self.notes.append(os.getrandom(8))

    def entropy_openssl(self):
        self.notes.append(ssl.RAND_bytes(8))

    def entropy_nacl(self):
        self.notes.append(nacl.utils.random(8))

    def entropy_ctypes(self):
        buffer = ctypes.create_string_buffer(8)
        LIBC.getrandom(buffer, 8, 0)
        self.notes.append(buffer.raw)

    def entropy_uuid1(self):
        self.notes.append(uuid.uuid1(node=1))

    def entropy_temporary_name(self):
        with tempfile.NamedTemporaryFile() as file:
            self.notes.append(file.name)

    def entropy_from_a_file(self):
        self.notes.append(Path("/proc/sys/kernel/random/uuid").read_text())

    def entropy_in_a_cached_function(self):
        self.notes.append(cached_key())

    def process_id(self):
        self.notes.append(os.getpid())

    def process_thread_id(self):
        self.notes.append((threading.get_ident(), threading.get_native_id()))

    def process_usage(self):
        self.notes.append(resource.getrusage(resource.RUSAGE_SELF).ru_utime)

    def address_id(self):
        self.notes.append(id(self))

    def import_time_uuid(self):
        self.notes.append(INSTANCE_ID)

    def import_time_clock(self):
        self.notes.append(STARTED_AT)

    def import_time_pid(self):
        self.notes.append(PID)

    def import_time_setting(self):
        self.notes.append(SETTINGS["secret"])

    def counter_itertools(self):
        self.notes.append(next(NUMBERS))

    def counter_generator(self):
        self.notes.append(next(GENERATOR))

    def counter_global(self):
        global last_number
        last_number += 1
        self.notes.append(last_number)

    def counter_list(self):
        SEEN.append(None)
        self.notes.append(len(SEEN))

    def counter_dict(self):
        COUNTS["orders"] += 1
        self.notes.append(COUNTS["orders"])

    def counter_deque(self):
        self.notes.append(FREE.popleft())

    def counter_closure(self):
        self.notes.append(next_number())

    def counter_class_attribute(self):
        Job.created += 1
        self.notes.append(Job.created)

    def counter_mutable_default(self):
        self.notes.append(count_in_default())

    def counter_function_attribute(self):
        numbers.calls = getattr(numbers, "calls", 0) + 1
        self.notes.append(numbers.calls)

    def counter_thread_local(self):
        LOCAL.calls = getattr(LOCAL, "calls", 0) + 1
        self.notes.append(LOCAL.calls)


class Invisible(Subject):
    """The inputs that only a comparison of the replicas finds."""

    def import_time_default(self):
        self.notes.append(with_default())

    def default_repr(self):
        self.notes.append(f"saved by {self}")

    def default_hash(self):
        self.notes.append(hash(self))

    def string_hash(self):
        self.notes.append(hash("customer"))

    def process_allocations(self):
        self.notes.append((sys.getallocatedblocks(), gc.get_count()))

    def address_id_through_map(self):
        self.notes.append(list(map(id, [self, self.records])))

    def address_of_an_array(self):
        self.array = np.zeros(1000)
        self.notes.append(self.array.ctypes.data)

    def set_of_strings(self):
        self.notes.append(list(set(TAGS)))

    def set_of_objects(self):
        self.jobs = {Job(number) for number in range(40)}
        self.notes.append([job.number for job in self.jobs])


class AsyncValues(Values, Awaiting):
    pass


class AsyncInvisible(Invisible, Awaiting):
    pass
