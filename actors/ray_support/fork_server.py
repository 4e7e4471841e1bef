"""Starts the workers of our own Ray by fork, where Ray would start a Python for each that imports everything anew.

An actor's start takes 1.5 s of a core, nearly all of them imports; the fork of a process that has them takes 0.1 s.
Ray is told to start this file as its workers. It passes its arguments, environment and output on to a server, which
forks, and the fork goes on as Ray's own program. Without a server it does so itself.

What must not be the same in all forks is not there yet when they are made: threads, which nothing imported here starts,
and the state of Ray's random identifiers, which the definition of the first actor class brings about. So no module that
defines one is imported here.
"""

from __future__ import annotations

import os
import socket
import sys

TYPE_CHECKING = False  # as in typing, whose import would cost each worker as much as the rest of this
if TYPE_CHECKING:
    import subprocess

SOCKET = "workers"
PROGRAM = "ray._private.workers.default_worker"
"""`ray_private.WORKER_PROGRAM`, which can not be imported here: that would import Ray in each that asks for a fork."""


class ForkServer:
    """A server for the Ray that keeps its files in ``folder``. It prints there, by which it is known as part of it."""

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start it; from now on Ray's workers can ask.

        Raises:
            OSError: the folder takes no files, or its path is too long for a socket.
        """
        import subprocess

        with socket.socket(socket.AF_UNIX) as listener, open(f"{self._folder}/fork_server.out", "wb") as output:
            listener.bind(f"{self._folder}/{SOCKET}")
            listener.listen(1024)
            self._process = subprocess.Popen(
                [sys.executable, "-P", __file__, str(listener.fileno())],
                pass_fds=[listener.fileno()],
                stdin=subprocess.DEVNULL,
                stdout=output,
                env=os.environ | {"OMP_NUM_THREADS": "1"},  # else NumPy starts threads; Ray sets it for its workers too
                start_new_session=True,
            )

    def close(self) -> None:
        """End it; its forks live on."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()


def serve(listener: socket.socket) -> list[str]:
    """Fork for whoever asks. Returns in each fork, with the arguments of Ray's program for workers."""
    import gc
    import importlib
    import json
    import signal

    importlib.import_module("rayrdma.transports.shm")  # with LLVM, while Ray still starts
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # no zombies
    while True:
        asked, _ = listener.accept()
        with asked, asked.makefile("rb") as rest:
            _, output, _, _ = socket.recv_fds(asked, 1, 3)
            arguments, environment, folder = json.load(rest)
        if "ray" not in sys.modules:
            os.environ.update(environment)  # Ray reads its settings once, when it is imported
            from rayrdma.actors.ray_support import ray_private

            ray_private.replace(ray_private.ADD_SERIALIZERS, lambda _: None)  # as in our own driver
            importlib.import_module("rayrdma.actors.laboratory.loop")  # with all that a process needs
            gc.freeze()  # a collection would write to every object, and so copy what forks share
        if os.fork() == 0:
            break
        for file in output:
            os.close(file)
    os.setpgrp()  # when a worker ends, Ray ends its whole group
    listener.close()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    for number, file in enumerate(output):
        os.dup2(file, number)
        os.close(file)
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(folder)
    return list(arguments)


def ask(folder: str) -> None:
    """Have a server go on instead of this process.

    Raises:
        OSError: there is none.
    """
    import json

    with socket.socket(socket.AF_UNIX) as server:
        server.connect(f"{folder}/{SOCKET}")
        socket.send_fds(server, [b" "], [0, 1, 2])
        server.sendall(json.dumps([sys.argv[1:], dict(os.environ), os.getcwd()]).encode())


if __name__ == "__main__":
    if len(sys.argv) == 2:
        import runpy

        sys.path.append(
            os.path.abspath(f"{__file__}/../../../..")
        )  # where this package is found, if it is not installed
        sys.argv[1:] = serve(socket.socket(fileno=int(sys.argv[1])))
        runpy.run_module(PROGRAM, run_name="__main__", alter_sys=True)
    else:
        (folder,) = (value for name, _, value in (word.partition("=") for word in sys.argv) if name == "--temp-dir")
        try:
            ask(folder)
        except OSError:
            os.execv(sys.executable, [sys.executable, "-P", "-m", PROGRAM, *sys.argv[1:]])
