"""Join an existing Ray cluster, or start a private one and remove all its processes and files afterwards."""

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
from types import FrameType
from typing import Any

import ray
from ray.exceptions import RayError, RuntimeEnvSetupError

from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.system.ray_support import fork_server, ray_private
from rayrdma.system.ray_support.fork_server import ForkServer

OBJECT_STORE_BYTES = 128 * 2**20
FAST_RETRY_ENVIRONMENT = {
    "RAY_core_worker_internal_heartbeat_ms": "50",
    "RAY_task_actor_unavailable_retry_delay_base_ms": "10",
}
"""Settings that make Ray check for calls to retry every 50 ms instead of every second, so that actors are reachable
again soon after a kill.

They are passed as environment variables, because Ray ignores an unknown variable. An unknown setting passed to
`ray.init` would be fatal.
"""
MAX_CONNECTION_ATTEMPTS = 5
"""The number of connection attempts, one per second, that Ray makes to a cluster that rejects this process. Ray's
default is 20.
"""
AUTO_ADDRESS = "auto"
"""The special address that stands for the Ray cluster that this user has started on this host."""

# The reaper's program. It waits for EOF on its standard input, which comes when the driver closes the pipe or exits for
# any reason. It then kills the processes of the Ray that logs to the given directory, because after a kill -9 of the
# driver some of them live on for minutes. Such a process either has its standard output in that directory, or is named
# ray::... and has a log open there. Finally the reaper removes the directory. It forks to detach from its parent,
# because a Ray worker kills its children when it exits.
_REAPER = """
import os, shutil, signal, sys, time
if os.fork():
    os._exit(0)
sys.stdin.read()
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
            pass  # the process has just exited, or belongs to another user
    return found
deadline = time.monotonic() + 30
while end_all() and time.monotonic() < deadline:
    time.sleep(0.05)
shutil.rmtree(folder, ignore_errors=True)
"""


class _StartTimedOut(EnvironmentProblem):
    """Ray's node did not register in time. A raylet aborts unless its Python agents start within 15 seconds."""


class Reaper:
    """A background process that kills the Ray that logs to ``folder`` and removes that directory.

    The cleanup runs at `close`, or when this process exits, even by ``kill -9``.
    """

    def __init__(self, folder: str) -> None:
        read_end, self._pipe = os.pipe()
        self._ended, ends = os.pipe()
        try:
            subprocess.run(  # returns at once; the reaper keeps running in the background
                [sys.executable, "-S", "-E", "-P", "-c", _REAPER, folder],
                stdin=read_end,
                stdout=ends,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
                check=True,
            )
        finally:
            os.close(read_end)
            os.close(ends)

    def close(self) -> None:
        """Start the cleanup and wait until it has finished."""
        os.close(self._pipe)
        os.read(self._ended, 1)
        os.close(self._ended)


@contextlib.contextmanager
def ray_session(
    address: str | None = None, object_store_bytes: int = 0, runtime_env: dict[str, Any] | None = None
) -> Iterator[bool]:
    """Provide a Ray connection for the duration of the ``with`` block.

    Use the current connection if Ray is initialised. Otherwise join the cluster at ``address`` or RAY_ADDRESS, or start
    a private Ray if neither is set. Only a connection that this function made is shut down at the end.

    Args:
        address: the address of the cluster to join.
        object_store_bytes: the peak amount of data that the caller will keep in Ray's object store. A private Ray gets
            a larger store if necessary.
        runtime_env: that of the job with which a cluster is joined.

    Yields:
        True if this function started a private Ray.

    Raises:
        EnvironmentProblem: Ray cannot be reached or started.
    """
    if ray.is_initialized():
        yield False
        return
    # Stop Ray from printing actor deaths on standard output, where a program may expect JSON. We report them ourselves.
    with (
        ray_private.replaced({ray_private.PRINTS_DEATHS: False}),
        _connected(address, object_store_bytes, runtime_env) as own,
    ):
        yield own


@contextlib.contextmanager
def _connected(address: str | None, object_store_bytes: int, runtime_env: dict[str, Any] | None) -> Iterator[bool]:
    address = address or os.environ.get("RAY_ADDRESS")
    if address:
        is_listening = False
        try:
            is_listening = check_listening(found := _current_cluster() if address == AUTO_ADDRESS else address)
            with ray_private.replaced({ray_private.CONNECTION_TRIES: MAX_CONNECTION_ATTEMPTS}):
                _join(found, runtime_env)
        except (OSError, RuntimeError, ValueError, RayError) as error:
            raise EnvironmentProblem(_describe_failed_join(address, is_listening, error)) from error
        try:
            yield False
        finally:
            ray.shutdown()
        return
    start = partial(_private_ray, max(OBJECT_STORE_BYTES, 2 * object_store_bytes))
    with contextlib.ExitStack() as stack:
        try:
            stack.enter_context(start())
        except _StartTimedOut:  # a second start is faster, because the first has compiled and cached Ray's modules
            stack.enter_context(start())
        yield True


def _describe_failed_join(address: str, is_listening: bool, error: Exception) -> str:
    """Return one line that says why this process could not join a cluster, and what to do."""
    where = "on this host" if address == AUTO_ADDRESS else f"at {address}"
    if "AuthenticationError" in f"{type(error)} {error.__cause__}":
        return (
            f"the Ray cluster {where} refuses this process; set RAY_AUTH_MODE=token, and set "
            "RAY_AUTH_TOKEN_PATH to a file with the cluster's token unless it is in ~/.ray/auth_token"
        )
    if isinstance(error, UsageError):  # `_join` has already described it
        return str(error)
    if is_listening and "Version mismatch" in str(error):
        versions = " ".join(str(error)[str(error).index("Version mismatch") :].split())
        return f"cannot join the Ray cluster {where}: {versions}; use the cluster's versions of Ray and Python"
    if is_listening:
        reason = _one_line_reason(error).rstrip(".")
        return f"cannot join the Ray cluster {where}: {reason}; correct that, or specify another cluster with --address"
    if address == AUTO_ADDRESS:
        return "you have no Ray cluster running on this host; specify a cluster with --address or RAY_ADDRESS"
    return (
        f"no Ray answers at {address} ({_one_line_reason(error)}); start one there (ray start --head), "
        "or use another address; without --address and RAY_ADDRESS, a run starts a private Ray"
    )


def _join(address: str, runtime_env: dict[str, Any] | None) -> None:
    if not runtime_env:
        return _connect(address=address)
    try:
        return _connect(address=address, runtime_env=runtime_env)
    except (TypeError, ValueError, RuntimeEnvSetupError) as error:
        ray.shutdown()
        reason = str(error).strip().rpartition("\n")[2].rstrip(".")
        raise UsageError(f"Ray cannot use this runtime environment: {reason}; correct it") from error


def _current_cluster() -> str:
    """Return the cluster address that is recorded in this user's Ray directory.

    Ray's own lookup would accept any cluster in the process list, including another user's.

    Raises:
        OSError: the directory records no reachable cluster of this user.
    """
    folder = Path(os.environ.get("RAY_TMPDIR") or os.environ.get("TMPDIR") or "/tmp", "ray")
    # `ray start` writes the first file, which holds an address. `ray.init()` writes only the second, which holds a
    # port.
    for file in folder / "ray_current_cluster", *folder.glob("session_latest/gcs_server_port_*"):
        with contextlib.suppress(OSError):
            if file.stat().st_uid == os.getuid() and (content := file.read_text().strip()):
                check_listening(
                    address := f"{ray.util.get_node_ip_address()}:{content}" if content.isdecimal() else content
                )
                return address
    raise ConnectionError(f"{folder} records no reachable Ray cluster of this user")


def _connect(**options: Any) -> None:
    """Call `ray.init`, then restore the SIGTERM handler, because Ray's handler prints a stack trace and exits."""
    sigterm_handler = signal.getsignal(signal.SIGTERM)
    with _deferring_interrupt(), warnings.catch_warnings():
        # Older Rays print a tip about GPUs, which we do not use.
        warnings.filterwarnings("ignore", "Tip: ", FutureWarning)
        # Older Rays also leave /dev/null open.
        warnings.filterwarnings("ignore", "unclosed file .*/dev/null", ResourceWarning)
        ray.init(log_to_driver=False, logging_level="error", **options)
        if threading.current_thread() is threading.main_thread():
            signal.signal(signal.SIGTERM, sigterm_handler)


@contextlib.contextmanager
def _deferring_interrupt() -> Iterator[None]:
    """Handle a first Ctrl-C only after `ray.init`, and then disconnect. A second one is handled at once.

    Ray cannot shut down a half-made connection. Its threads crash this process at exit, and no other can be made.
    """
    handler = signal.getsignal(signal.SIGINT)
    if not callable(handler) or threading.current_thread() is not threading.main_thread():
        yield
        return
    deferred: list[FrameType | None] = []

    def defer(_: int, frame: FrameType | None) -> None:
        if deferred:
            handler(signal.SIGINT, deferred.pop())
        else:
            deferred.append(frame)

    signal.signal(signal.SIGINT, defer)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, handler)
        if deferred:
            try:
                handler(signal.SIGINT, deferred[0])
            except BaseException:
                ray.shutdown()
                raise


@contextlib.contextmanager
def _private_ray(object_store_bytes: int) -> Iterator[None]:
    try:
        folder = tempfile.mkdtemp(prefix="rayrdma-")
    except OSError as error:
        raise EnvironmentProblem(
            f"Ray needs a temporary directory: {error.strerror}; free some disk space, or set TMPDIR"
        ) from error
    reaper = Reaper(folder)
    server = ForkServer(folder)
    retries = {name: value for name, value in FAST_RETRY_ENVIRONMENT.items() if name not in os.environ}
    os.environ.update(retries)
    ours = [*retries, *_authenticate(folder)]
    try:
        with _minimal_ray():
            try:
                server.start()
                _connect(
                    address="local",
                    include_dashboard=False,
                    object_store_memory=object_store_bytes,
                    _temp_dir=folder,
                )
            except Exception as error:
                if "timed out during startup" in str(error):
                    raise _StartTimedOut(
                        "Ray could not be started on this host: its raylet did not start in time; if the host is "
                        "busy, try again later; otherwise run `ray start --head` and read the raylet's log"
                    ) from error
                raise EnvironmentProblem(f"Ray could not be started on this host: {_one_line_reason(error)}") from error
            try:
                yield
            finally:
                ray.shutdown()
    finally:
        for name in ours:
            os.environ.pop(name, None)
        server.close()
        reaper.close()


def _minimal_ray() -> contextlib.AbstractContextManager[None]:
    """Return a context that slims down a Ray started inside it, by patches for which Ray has no public options.

    Workers are forked from a server. The log monitor, the autoscaler and usage reporting do not run. Serializing the
    first argument of a call does not import Arrow, Pydantic and Starlette, whose objects we never send.
    """
    values: dict[str, Any] = {
        ray_private.START_DASHBOARD: lambda *_, **__: ("", None),
        ray_private.DASHBOARD_DEPENDENCY_ERROR: ImportError,
        ray_private.ADD_SERIALIZERS: lambda _: None,
    }
    parameters = ray_private.find(ray_private.NODE_PARAMETERS)
    if parameters and ray_private.find(ray_private.WORKER_PROGRAM):
        wanted = {"worker_path": fork_server.__file__, "no_monitor": True, "include_log_monitor": False}
        known = inspect.signature(parameters).parameters
        values[ray_private.NODE_PARAMETERS] = partial(parameters, **{k: v for k, v in wanted.items() if k in known})
    return ray_private.replaced(values)


def _authenticate(folder: str) -> list[str]:
    """Store the private Ray's authentication token in its own directory. Ray would write one to the home directory.

    Do nothing if the user has configured authentication through environment variables.

    Returns:
        The names of the environment variables that the caller must remove afterwards.
    """
    variables = ["RAY_AUTH_MODE", "RAY_AUTH_TOKEN_PATH"]
    if any(name in os.environ for name in (*variables, "RAY_AUTH_TOKEN")):
        return []
    path = Path(folder) / "token"
    path.touch(0o600)
    path.write_text(_TOKEN)
    os.environ["RAY_AUTH_TOKEN_PATH"] = str(path)  # this variable alone makes Ray turn authentication on
    return variables


_TOKEN = secrets.token_hex(32)
"""The authentication token. There is one per process, because Ray caches the first token that it reads."""


def check_listening(address: str) -> bool:
    """Raise OSError if nothing listens at ``host:port``. Ray itself would retry forever.

    Returns:
        False if the address has no port, and so could not be checked.
    """
    host, _, port = address.rpartition("//")[2].rpartition(":")
    if port.isdecimal():
        socket.create_connection((host.strip("[]"), int(port)), timeout=5).close()
    return port.isdecimal()


def ray_lost_error(what: str, error: RayError) -> EnvironmentProblem:
    """Return a one-line error for the death of an actor or a node, with the node's address and the reason.

    Args:
        what: a description of what was lost, which follows "Ray lost" in the message.
        error: Ray's error.
    """
    text = str(error).strip()
    machine = re.search(r"\bip(?: address)?[ :=]+([\da-f]*[.:][\da-f.:]+)", text, re.IGNORECASE)
    # Ray's message is long and may be a traceback. The reason is its last line, apart from a trailing "The actor never
    # ran".
    *_, why = (line for line in text.splitlines() if not line.startswith("The actor never ran"))
    place = f" on {machine[1]}" if machine else ""
    reason = why.split(". ")[0].rstrip(".")
    return EnvironmentProblem(f"Ray lost {what}{place}: {reason}; check the node and its free RAM, and run again")


def _one_line_reason(error: BaseException) -> str:
    """Return the reason for an error in one line. If Ray's message quotes a log, take the reason from that log."""
    first, *rest = (line.strip() for line in (str(error).strip() or type(error).__name__).splitlines())
    logged = [entry["text"] for line in rest if (entry := _LOGGED_ERROR.match(line))]
    if reasons := logged or (first.endswith(":") and list(filter(None, rest))):
        return f"{first.split('. ')[0].rstrip(':.')}: {reasons[0]}"
    return first


_LOGGED_ERROR = re.compile(r"\[[\d\- :,]+ [CE] \d+ \d+\] (?:\(\w+\) )?\S+:\d+: +(?P<text>.+)")
"""Matches a critical or error line in the log of one of Ray's own processes."""
