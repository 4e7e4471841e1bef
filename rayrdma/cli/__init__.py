"""The ``rayrdma`` command: a thin skin over `rayrdma.experiment`.

Standard output carries the result and nothing else; progress and errors go to standard error. An error is one
line that names what was wrong and what would be right. `codes` has the exit codes.
"""

from __future__ import annotations

import errno
import gc
import signal
import sys
import tempfile
import traceback
import warnings

import typer

from rayrdma.inputs.text import expect_text
from rayrdma.model.errors import EnvironmentProblem, NotWritten, RayrdmaError, UsageError

from .codes import EXPLAINED, INTERRUPTED
from .graphs import scale, topology, tradeoff
from .machine import bench, compare, doctor
from .objects import resume, status
from .runs import play, replay, run, table
from .searches import explore, impossibility, linearizable, mutants
from .storage import accept_replay, backup, ls, restore
from .streams import take_streams
from .working import Interrupted, warn

COMMANDS = (
    *(run, replay, play, explore, mutants, impossibility, linearizable),
    *(table, topology, scale, tradeoff, bench, doctor, status, resume),
    *(ls, backup, restore, accept_replay),
)
"""In the order in which the help shows them."""

_TyperUsageError: type[Exception] = typer.BadParameter.__bases__[0]  # typer carries its own click, unexported

app = typer.Typer(
    name="rayrdma",
    help="Agreement over RDMA: one protocol source, run in a deterministic simulator and on Ray actors.",
    epilog=EXPLAINED,
    add_completion=False,
    rich_markup_mode="rich",
    pretty_exceptions_enable=False,
)
for command in COMMANDS:
    app.command()(command)
app.command(hidden=True)(compare)  # which `make compare` installs more for


def main(arguments: list[str] | None = None) -> int:
    """Run the command line and return the exit code.

    Args:
        arguments: None: those of this process, whose standard output and standard error are then the command's too.
    """
    # A trace has many events and no cycles: to look at them all every 700 objects takes a quarter of the time.
    gc.set_threshold(50_000, 20, 50)
    try:
        if arguments is None:
            take_streams()
            signal.signal(signal.SIGTERM, signal.default_int_handler)  # whoever ends a job gets what Ctrl-C gets
        _look_at(sys.argv[1:] if arguments is None else arguments)
        code = app(arguments, prog_name="rayrdma", standalone_mode=False)
        sys.stdout.flush()
        if code == INTERRUPTED:  # outside of anything that may take long
            return _fail(INTERRUPTED, "interrupted")
        return code if isinstance(code, int) else 0
    except (Interrupted, KeyboardInterrupt) as error:
        # What was about to start when it came never does; nobody needs to be told of each such coroutine.
        warnings.filterwarnings("ignore", message="coroutine .* was never awaited")
        return _fail(INTERRUPTED, f"interrupted{_notes(error.__cause__ or error)}")
    except RayrdmaError as error:
        return _fail(error.exit_code, error)
    except _TyperUsageError as error:
        return _fail(UsageError.exit_code, _explain(error))
    except MemoryError as error:
        return _fail(EnvironmentProblem.exit_code, f"this takes more memory than there is here{_notes(error)}")
    except (Exception, SystemExit) as error:
        if isinstance(error, ModuleNotFoundError) and error.name in _EXTRAS:
            extra = f"rayrdma[{_EXTRAS[error.name]}]"
            return _fail(EnvironmentProblem.exit_code, f"this needs {error.name}: pip install '{extra}'")
        if isinstance(error, OSError) and error.errno in _NO_ROOM:
            return _fail(NotWritten.exit_code, f"can not write {error.filename or 'a file'}: {error.strerror}")
        # typer makes an exit with 1 of every broken pipe, also of one between actors.
        return _fail(
            RayrdmaError.exit_code, _admit(error.__context__ or error if isinstance(error, SystemExit) else error)
        )


_LISTS = {"--byzantine": ",", "--crash": ",", "--inputs": ",", "--partition": ";", "--pause": ","}
"""Options that take several values, and what stands between these."""


def _look_at(arguments: list[str]) -> None:
    """Refuse what is no text, and warn of a list that is given twice: it would be another run than was meant."""
    for argument in arguments:
        expect_text(argument, "the argument")
    given = [argument.partition("=")[0] for argument in arguments]
    for option, between in _LISTS.items():
        if given.count(option) > 1:
            warn(f"only the last {option} counts; give it once, with {between!r} between several values")


_EXTRAS = dict.fromkeys(("matplotlib", "networkx", "pyarrow", "scipy"), "lab") | dict.fromkeys(
    ("grpc", "google", "pysyncobj"), "compare"
)
"""What only an extra brings, and which."""
_NO_ROOM = {errno.ENOSPC, errno.EDQUOT, errno.EROFS}


def _admit(error: BaseException) -> str:
    """That this is our own mistake, and where its traceback is."""
    what = traceback.format_exception_only(error)[-1].strip()
    try:
        with tempfile.NamedTemporaryFile("w", prefix="rayrdma-", suffix=".traceback", delete=False) as file:
            file.writelines(traceback.format_exception(error))
    except OSError:
        return f"a fault of rayrdma itself, not yours: {what}"
    return f"a fault of rayrdma itself, not yours: {what}; please report it with {file.name}"


def _fail(code: int, error: object) -> int:
    line = " ".join(str(error).split())
    sys.stderr.write(f"rayrdma: {line}{_notes(error)}\n")
    return code


def _notes(error: object) -> str:
    return "".join(f"; {note}" for note in getattr(error, "__notes__", ()))


def _explain(error: Exception) -> str:
    message: str = error.format_message() if hasattr(error, "format_message") else str(error)
    context = getattr(error, "ctx", None)
    return f"{message.rstrip('.')}; see {context.command_path if context else 'rayrdma'} --help"
