"""Ray itself: join the one that is there, or start one of our own and leave nothing of it behind."""

from __future__ import annotations

import contextlib
import inspect
import os
import re
import secrets
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import warnings
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import ray
from ray.exceptions import RayError

from rayrdma.actors.ray_support import fork_server, ray_private
from rayrdma.actors.ray_support.fork_server import ForkServer
from rayrdma.model.errors import EnvironmentProblem

OBJECT_STORE_BYTES = 128 * 2**20
RETRIES = {"RAY_core_worker_internal_heartbeat_ms": "50", "RAY_task_actor_unavailable_retry_delay_base_ms": "10"}
"""Ray looks every 50 ms, not every second, whether it has to repeat a call: then actors are soon back after a kill.

These are environment variables, for a Ray ignores one that it does not know. As settings of `ray.init` they would be
fatal to it.
"""
PATIENCE = 5
"""Seconds for which Ray goes on asking one that refuses this process, instead of 20."""
RUNNING = "auto"
"""The address of the Ray that this user has started on this machine."""

# Waits for the end of its standard input, that is, of the process that holds the other end, however that
# ends. Then ends the processes of the Ray that keeps its logs in the folder: after a kill -9 of the driver some of
# them live on for minutes. They print there, or call themselves ray::... and have a log open there. Then removes
# the folder, and the semaphores of the raylet that it was told of. It is nobody's child, for a worker of Ray kills
# its children when it ends.
_REAPER = """
import glob, os, shutil, signal, sys, time
if os.fork():
    os._exit(0)
raylet = sys.stdin.read()
folder, = sys.argv[1:]
def opened(file):
    try:
        return os.readlink(file)
    except OSError:
        return ""
def of_this_ray(process):
    numbers = os.listdir(process + "/fd") if open(process + "/comm").read().startswith("ray::") else ["1"]
    return any(opened(f"{process}/fd/{number}").startswith(folder + "/") for number in numbers)
def end_all():
    found = False
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            if of_this_ray("/proc/" + pid):
                found = True
                os.kill(int(pid), signal.SIGKILL)
        except OSError:
            pass  # it has just ended, or is somebody else's
    return found
deadline = time.monotonic() + 30
while end_all() and time.monotonic() < deadline:
    time.sleep(0.05)
shutil.rmtree(folder, ignore_errors=True)
for file in glob.glob(f"/dev/shm/sem.hdr{raylet}-*") + glob.glob(f"/dev/shm/sem.obj{raylet}-*") if raylet else ():
    os.path.exists(file) and os.unlink(file)
"""


class Reaper:
    """Has ``folder`` removed when this process ends, also by ``kill -9``, or at `close`."""

    def __init__(self, folder: str) -> None:
        told, self._tell = os.pipe()
        self._ended, ends = os.pipe()
        try:
            subprocess.run(  # this returns at once, and leaves the reaper behind
                [sys.executable, "-S", "-E", "-P", "-c", _REAPER, folder],
                stdin=told,
                stdout=ends,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
                check=True,
            )
        finally:
            os.close(told)
            os.close(ends)

    def tell(self, raylet: int) -> None:
        """The semaphores of this raylet's channels are to be removed too."""
        os.write(self._tell, str(raylet).encode())

    def close(self) -> None:
        """Return when all that is done."""
        os.close(self._tell)
        os.read(self._ended, 1)
        os.close(self._ended)


@contextlib.contextmanager
def ray_session(address: str | None = None, object_store_bytes: int = 0) -> Iterator[bool]:
    """A Ray to work with: the initialised one, the one at ``address`` or announced in RAY_ADDRESS, or our own.

    Args:
        object_store_bytes: what will be kept in its object store at a time, if our own has to be larger for that.
    Yields:
        Whether it is our own. Only a connection that we made is shut down at the end.
    Raises:
        EnvironmentProblem: it can not be reached or started.
    """
    if ray.is_initialized():
        yield False
        return
    # The death of an actor is our business: Ray would print it on standard output, where a program may expect JSON.
    with ray_private.replaced({ray_private.PRINTS_DEATHS: False}), _connected(address, object_store_bytes) as own:
        yield own


@contextlib.contextmanager
def _connected(address: str | None, object_store_bytes: int) -> Iterator[bool]:
    address = address or os.environ.get("RAY_ADDRESS")
    if address:
        try:
            knock(found := _current_cluster() if address == RUNNING else address)
            with ray_private.replaced({ray_private.CONNECTION_TRIES: PATIENCE}):
                _connect(address=found)
        except (OSError, RuntimeError, ValueError, RayError) as error:
            if "AuthenticationError" in f"{type(error)} {error.__cause__}":
                where = "on this machine" if address == RUNNING else f"at {address}"
                raise EnvironmentProblem(
                    f"the Ray {where} refuses this process; set RAY_AUTH_MODE=token, and RAY_AUTH_TOKEN_PATH to a file "
                    "with the token of that Ray, unless ~/.ray/auth_token has it"
                ) from error
            if address == RUNNING:
                raise EnvironmentProblem(
                    "no Ray of yours runs on this machine; name another one by --address, or in RAY_ADDRESS"
                ) from error
            raise EnvironmentProblem(
                f"no Ray answers at {address} ({_line(error)}); start one there (ray start --head), or name another "
                "one; without --address and RAY_ADDRESS a run starts its own"
            ) from error
        try:
            yield False
        finally:
            ray.shutdown()
        return
    with _own_ray(max(OBJECT_STORE_BYTES, 2 * object_store_bytes)):
        yield True


def _current_cluster() -> str:
    """The address that this user's Ray folder names. Ray itself would take any in the list of processes.

    Raises:
        OSError: it names none.
    """
    folder = Path(os.environ.get("RAY_TMPDIR") or os.environ.get("TMPDIR") or "/tmp", "ray")
    # `ray start` writes the first one, with an address; `ray.init()` only the second one, with a port.
    for file in folder / "ray_current_cluster", *folder.glob("session_latest/gcs_server_port_*"):
        with contextlib.suppress(OSError):
            if file.stat().st_uid == os.getuid() and (said := file.read_text().strip()):
                knock(address := f"{ray.util.get_node_ip_address()}:{said}" if said.isdecimal() else said)
                return address
    raise ConnectionError(f"{folder} names no Ray of this user that answers")


def _connect(**options: Any) -> None:
    """Start Ray or join one; SIGTERM goes on to do what it did, where Ray would print a trace and leave."""
    terminated = signal.getsignal(signal.SIGTERM)
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Tip: ", FutureWarning)  # older Rays speak of GPUs, which we do not use
        warnings.filterwarnings("ignore", "unclosed file .*/dev/null", ResourceWarning)  # and forget to close this
        ray.init(log_to_driver=False, logging_level="error", **options)
    if threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGTERM, terminated)


@contextlib.contextmanager
def _own_ray(object_store_bytes: int) -> Iterator[None]:
    try:
        folder = tempfile.mkdtemp(prefix="rayrdma-")
    except OSError as error:
        raise EnvironmentProblem(
            f"Ray needs a temporary folder: {error.strerror}; free some room, or set TMPDIR"
        ) from error
    reaper = Reaper(folder)
    server = ForkServer(folder)
    retries = {name: value for name, value in RETRIES.items() if name not in os.environ}
    os.environ.update(retries)
    ours = [*retries, *_authenticate(folder)]
    try:
        with _small():
            try:
                server.start()
                _connect(
                    address="local",
                    include_dashboard=False,
                    object_store_memory=object_store_bytes,
                    _temp_dir=folder,
                )
            except Exception as error:
                raise EnvironmentProblem(f"Ray could not be started on this machine: {_line(error)}") from error
            if raylet := _raylet(folder):
                reaper.tell(raylet)
            try:
                yield
            finally:
                ray.shutdown()
    finally:
        for name in ours:
            os.environ.pop(name, None)
        server.close()
        reaper.close()


def _raylet(folder: str) -> int | None:
    """The process number of the raylet that keeps its files in ``folder``; None if it has ended."""
    for process in filter(str.isdecimal, os.listdir("/proc")):
        with contextlib.suppress(OSError):  # it has just ended
            program, _, arguments = Path("/proc", process, "cmdline").read_bytes().partition(b"\0")
            if program.endswith(b"/raylet") and os.fsencode(f"{folder}/") in arguments:
                return int(process)
    return None


def _small() -> contextlib.AbstractContextManager[None]:
    """For the Ray that is started meanwhile, what Ray has no public switches for.

    Its workers are forks. Nothing watches logs, scales clusters or reports usage. The first argument of a call does not
    import Arrow, Pydantic and Starlette, whose objects we never send.
    """
    values: dict[str, Any] = {
        ray_private.START_DASHBOARD: lambda *_, **__: ("", None),
        ray_private.DASHBOARD_LACKS: ImportError,
        ray_private.ADD_SERIALIZERS: lambda _: None,
    }
    parameters = ray_private.find(ray_private.NODE_PARAMETERS)
    if parameters and ray_private.find(ray_private.WORKER_PROGRAM):
        wanted = {"worker_path": fork_server.__file__, "no_monitor": True, "include_log_monitor": False}
        known = inspect.signature(parameters).parameters
        values[ray_private.NODE_PARAMETERS] = partial(parameters, **{k: v for k, v in wanted.items() if k in known})
    return ray_private.replaced(values)


def _authenticate(folder: str) -> list[str]:
    """Keep the token of our own Ray in its own folder, where Ray would write one into the home directory.

    Returns:
        The environment variables to take away afterwards.
    """
    variables = ["RAY_AUTH_MODE", "RAY_AUTH_TOKEN_PATH"]
    if any(name in os.environ for name in (*variables, "RAY_AUTH_TOKEN")):
        return []
    path = Path(folder) / "token"
    path.touch(0o600)
    path.write_text(_TOKEN)
    os.environ["RAY_AUTH_TOKEN_PATH"] = str(path)  # with this alone, Ray turns authentication on by itself
    return variables


_TOKEN = secrets.token_hex(32)
"""One a process: Ray remembers the first that it read."""


def knock(address: str) -> None:
    """Raise OSError if nobody listens at ``host:port``: Ray itself would go on trying for ever."""
    host, _, port = address.rpartition("//")[2].rpartition(":")
    if port.isdecimal():
        socket.create_connection((host.strip("[]"), int(port)), timeout=5).close()


def lost(what: str, error: RayError) -> EnvironmentProblem:
    """That Ray lost something with an actor or a machine that died: on which machine, and why, in one line."""
    text = str(error).strip()
    machine = re.search(r"\bip(?: address)?[ :=]+([\da-f]*[.:][\da-f.:]+)", text, re.IGNORECASE)
    # Ray's text is a page, a traceback perhaps; its last line says why, but for one that may come after it.
    *_, why = (line for line in text.splitlines() if not line.startswith("The actor never ran"))
    return EnvironmentProblem(f"Ray lost {what}{f' on {machine[1]}' if machine else ''}: {why.split('. ')[0]}")


def _line(error: BaseException) -> str:
    """Why something failed. Where Ray announces the end of a log by a colon, the reason is in that log."""
    first, *rest = (line.strip() for line in (str(error).strip() or type(error).__name__).splitlines())
    logged = [entry["text"] for line in rest if (entry := _LOGGED_ERROR.match(line))]
    if reasons := logged or (first.endswith(":") and list(filter(None, rest))):
        return f"{first.split('. ')[0].rstrip(':.')}: {reasons[0]}"
    return first


_LOGGED_ERROR = re.compile(r"\[[\d\- :,]+ [CE] \d+ \d+\] (?:\(\w+\) )?\S+:\d+: +(?P<text>.+)")
"""A line of the level critical or error in a log of Ray's own processes."""
