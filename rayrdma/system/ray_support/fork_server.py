"""A fork server for the workers of a Ray that we start, so that each worker need not import everything again.

Starting an actor takes 1.5 s of CPU time, nearly all of it for imports. Forking a process that has done the imports
takes 0.1 s. Ray is configured to run this file as its worker program. That process passes its arguments, environment
and standard streams to the server. The server forks, and the child runs Ray's real worker program. If there is no
server, the process runs that program itself. It also does so if its PYTHONHASHSEED differs from the server's, because a
fork cannot change its hash seed.

State that must differ between workers must not exist yet when the server forks. Nothing that is imported here starts a
thread. The state of Ray's random ids is created when the first actor class is defined, so no module that defines one is
imported here.
"""

from __future__ import annotations

import os
import socket
import sys

TYPE_CHECKING = False  # stands in for typing.TYPE_CHECKING: importing typing would double this file's start-up time
if TYPE_CHECKING:
    import subprocess

HASH_SEED_VARIABLE = "PYTHONHASHSEED"
PROGRAM = "ray._private.workers.default_worker"
"""A copy of `ray_private.WORKER_PROGRAM`. Importing that module would import Ray in every process that requests a fork.
"""
SMALL_BYTES_SIZES = range(8, 480, 16)
"""The length of a ``bytes`` object for each of the sizes in which Python allocates small objects."""
_padding: list[bytes] = []


def socket_path(folder: str) -> str:
    """Return the path of the socket of the server that has the hash seed in this process's environment."""
    return f"{folder}/workers{os.environ.get(HASH_SEED_VARIABLE, '')}"


class ForkServer:
    """The fork server for the Ray that keeps its files in ``folder``.

    The server's standard output goes to that directory, which is how the cleanup recognises it as part of that Ray.
    """

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._process: subprocess.Popen[bytes] | None = None
        self._has_set_hash_seed = False

    def start(self) -> None:
        """Start the server. Ray's workers can request forks as soon as this returns.

        Unless PYTHONHASHSEED is set, this sets it to a random value until `close`. A Ray that is started meanwhile
        inherits it, so its replicated actors have the server's seed.

        Raises:
            OSError: the directory is not writable, or its path is too long for a Unix socket.
        """
        import secrets
        import subprocess

        if HASH_SEED_VARIABLE not in os.environ:
            os.environ[HASH_SEED_VARIABLE], self._has_set_hash_seed = str(secrets.randbits(32)), True
        with socket.socket(socket.AF_UNIX) as listener, open(f"{self._folder}/fork_server.out", "wb") as output:
            listener.bind(socket_path(self._folder))
            listener.listen(1024)
            self._process = subprocess.Popen(
                [sys.executable, "-P", __file__, str(listener.fileno())],
                pass_fds=[listener.fileno()],
                stdin=subprocess.DEVNULL,
                stdout=output,
                # Otherwise NumPy starts threads; Ray sets this variable for its workers too.
                env=os.environ | {"OMP_NUM_THREADS": "1"},
                start_new_session=True,
            )

    def close(self) -> None:
        """Kill the server. The workers that it forked keep running."""
        if self._has_set_hash_seed:
            os.environ.pop(HASH_SEED_VARIABLE, None)
        if self._process is not None:
            self._process.kill()
            self._process.wait()


def serve(listener: socket.socket) -> list[str]:
    """Fork once per request. Return only in each child, with the arguments for Ray's worker program."""
    import gc
    import importlib
    import json
    import signal

    importlib.import_module("rayrdma.transports.shm")  # preload the transport while Ray is still starting
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # have the kernel reap exited children
    while True:
        request, _ = listener.accept()
        with request, request.makefile("rb") as rest:
            _, output, _, _ = socket.recv_fds(request, 1, 3)
            arguments, environment, folder = json.load(rest)
        if "ray" not in sys.modules:
            os.environ.update(environment)  # Ray reads its settings once, when it is imported
            from rayrdma.system.ray_support import ray_private

            # Skip the same slow imports as our driver does.
            ray_private.replace(ray_private.ADD_SERIALIZERS, lambda _: None)
            # Preloads everything that a protocol process needs.
            importlib.import_module("rayrdma.actors.host.process_group")
            gc.freeze()  # a garbage collection would write to every object, and so copy the pages that the forks share
        if os.fork() == 0:
            break
        for file in output:
            os.close(file)
    os.setpgrp()  # when a worker exits, Ray kills its whole process group
    listener.close()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    for number, file in enumerate(output):
        os.dup2(file, number)
        os.close(file)
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(folder)
    _shift_addresses()
    return list(arguments)


def _shift_addresses() -> None:
    """Give this fork's next objects other addresses than those of its siblings, as separate processes would have.

    Otherwise two replicas could agree on an object's default ``hash``, and so confirm each other's differing replay.
    """
    for size in SMALL_BYTES_SIZES:
        _padding.extend(bytes(size) for _ in range(os.urandom(1)[0]))


def request_fork(folder: str) -> None:
    """Ask the fork server to start a worker in place of this process.

    Raises:
        OSError: no server is listening.
    """
    import json

    with socket.socket(socket.AF_UNIX) as server:
        server.connect(socket_path(folder))
        socket.send_fds(server, [b" "], [0, 1, 2])
        server.sendall(json.dumps([sys.argv[1:], dict(os.environ), os.getcwd()]).encode())


if __name__ == "__main__":
    if len(sys.argv) == 2:
        import runpy

        # Make this package importable even if it is not installed.
        sys.path.append(os.path.abspath(f"{__file__}/../../../.."))
        sys.argv[1:] = serve(socket.socket(fileno=int(sys.argv[1])))
        runpy.run_module(PROGRAM, run_name="__main__", alter_sys=True)
    else:
        (folder,) = (value for name, _, value in (word.partition("=") for word in sys.argv) if name == "--temp-dir")
        try:
            request_fork(folder)
        except OSError:
            os.execv(sys.executable, [sys.executable, "-P", "-m", PROGRAM, *sys.argv[1:]])
