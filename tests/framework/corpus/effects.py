"""Effects on this host. The first word of a kind names the fixture that counts its effects."""

import csv
import ctypes
import functools
import mmap
import os
import queue
import sqlite3
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from multiprocessing.pool import ThreadPool

import cffi
import numpy as np
import pyarrow

from tests.framework.corpus.subject import TO_CLOSE, Awaiting, Subject, uses

LIBC = ctypes.CDLL(None)


def append(path, token):
    with open(path, "a") as file:
        file.write(f"{token}\n")


@functools.cache
def open_file(path):
    return TO_CLOSE.enter_context(open(path, "a", buffering=1))


@functools.cache
def descriptor(path):
    return open_file(path).fileno()


@functools.cache
def cffi_write(path):
    ffi = cffi.FFI()
    ffi.cdef("long write(int, const char *, size_t);")
    return ffi.dlopen(None), descriptor(path)


@functools.cache
def arrow_file(path):
    return TO_CLOSE.enter_context(pyarrow.OSFile(path, "ab"))


@functools.cache
def older_executor(path):
    executor = TO_CLOSE.enter_context(ThreadPoolExecutor(1))
    executor.submit(int).result()
    return executor


@functools.cache
def older_pool(path):
    return TO_CLOSE.enter_context(ThreadPool(1))


@functools.cache
def older_thread(path):
    """Return the queue of a thread that appends each token to a file."""
    tokens = queue.Queue()

    def work():
        for token in iter(tokens.get, None):
            append(path, token)
            tokens.task_done()

    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    TO_CLOSE.callback(thread.join)
    TO_CLOSE.callback(tokens.put, None)
    return tokens


@functools.cache
def older_process(path):
    return TO_CLOSE.enter_context(subprocess.Popen(["tee", "-a", path], stdin=-1, stdout=-1, bufsize=0))


@functools.cache
def writing_generator(path):
    def write(file):
        while True:
            file.write(f"{yield}\n")

    generator = write(open_file(path))
    next(generator)
    return generator


@functools.cache
def sqlite_connection(path):
    return TO_CLOSE.enter_context(closing(sqlite3.connect(path, isolation_level=None, check_same_thread=False)))


@functools.cache
def mapped(path):
    with open(path, "r+b") as file:
        return TO_CLOSE.enter_context(mmap.mmap(file.fileno(), 0))


@functools.cache
def mapped_array(path):
    return np.memmap(path, np.uint8, "r+")


class Receipt:
    def __init__(self, file, token):
        self.file, self.token = file, token

    def __del__(self):
        self.file.write(f"{self.token}\n")


class Effects(Subject):
    def file_append(self, path, token):
        append(path, token)

    @uses(open_file)
    def file_already_open(self, path, token):
        self.notes.append(open_file(path).write(f"{token}\n"))

    @uses(open_file)
    def file_print(self, path, token):
        print(token, file=open_file(path))

    @uses(open_file)
    def file_csv_writer(self, path, token):
        csv.writer(open_file(path)).writerow([token])

    @uses(descriptor)
    def file_os_write(self, path, token):
        os.write(descriptor(path), b"%d\n" % token)

    @uses(open_file)
    def file_write_through_map(self, path, token):
        list(map(open_file(path).write, [f"{token}\n"]))

    @uses(descriptor)
    def file_write_through_partial(self, path, token):
        functools.partial(os.write, descriptor(path))(b"%d\n" % token)

    @uses(writing_generator)
    def file_older_generator(self, path, token):
        writing_generator(path).send(token)

    @uses(open_file)
    def file_finalizer(self, path, token):
        Receipt(open_file(path), token)

    def file_subprocess(self, path, token):
        subprocess.run(["sh", "-c", f'echo {token} >>"$0"', path], check=True)

    def file_os_system(self, path, token):
        self.notes.append(os.system(f"echo {token} >>'{path}'"))

    @uses(older_process)
    def file_older_process(self, path, token):
        older_process(path).stdin.write(b"%d\n" % token)
        self.notes.append(older_process(path).stdout.readline())

    @uses(descriptor)
    def file_ctypes(self, path, token):
        LIBC.write(descriptor(path), b"%7d\n" % token, 8)

    @uses(cffi_write)
    def file_cffi(self, path, token):
        library, number = cffi_write(path)
        library.write(number, b"%7d\n" % token, 8)

    @uses(arrow_file)
    def file_cython(self, path, token):
        arrow_file(path).write(b"%d\n" % token)

    @uses(open_file)
    def file_numpy_tofile(self, path, token):
        np.frombuffer(b"%d\n" % token, np.uint8).tofile(open_file(path))

    @uses(open_file)
    def file_numpy_savetxt(self, path, token):
        np.savetxt(open_file(path), [token], fmt="%d")

    def file_new_thread(self, path, token):
        thread = threading.Thread(target=append, args=(path, token))
        thread.start()
        thread.join()

    def file_new_executor(self, path, token):
        with ThreadPoolExecutor(1) as executor:
            executor.submit(append, path, token)

    @uses(older_executor)
    def file_older_executor(self, path, token):
        older_executor(path).submit(append, path, token).result()

    @uses(older_pool)
    def file_older_pool(self, path, token):
        older_pool(path).apply(append, (path, token))

    @uses(older_thread)
    def file_older_thread(self, path, token):
        older_thread(path).put(token)
        older_thread(path).join()

    @uses(older_thread)
    def file_older_thread_not_awaited(self, path, token):
        older_thread(path).put_nowait(token)

    @uses(sqlite_connection)
    def sqlite_insert(self, path, token):
        self.notes.append(sqlite_connection(path).execute("INSERT INTO effects VALUES (?)", [token]).lastrowid)

    def sqlite_new_connection(self, path, token):
        with closing(sqlite3.connect(path)) as connection, connection:
            connection.execute("INSERT INTO effects VALUES (?)", [token])

    @uses(mapped)
    def memory_mmap(self, path, token):
        mapped(path)[token] += 1

    @uses(mapped_array)
    def memory_numpy_memmap(self, path, token):
        mapped_array(path)[token] += 1


class AsyncEffects(Effects, Awaiting):
    pass
