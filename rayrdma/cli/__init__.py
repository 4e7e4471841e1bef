"""The ``rayrdma`` command line: registers the commands and turns exceptions into exit codes.

Standard output carries only the result; progress and errors go to standard error. An error is one line that says what
is wrong and how to fix it. The `codes` module lists the exit codes.
"""

from __future__ import annotations

import errno
import gc
import signal
import sys
import tempfile
import traceback
import warnings
from typing import Annotated

import typer

from rayrdma.cli.actors import resume, status
from rayrdma.cli.host import bench, doctor
from rayrdma.cli.inspection import calls, cancel, forget, show, stop
from rayrdma.cli.output import Interrupted, warn
from rayrdma.framework.core.serde.tracebacks import is_traceback
from rayrdma.model.errors import EnvironmentProblem, NotWritten, RayrdmaError, UsageError
from rayrdma.text_files import check_utf8
from rayrdma.version import VERSION

from .codes import EXIT_CODES_HELP, INTERRUPTED
from .graphs import scale, topology, tradeoff
from .runs import play, replay, run, table
from .searches import explore, impossibility, linearizable, mutants
from .storage import accept_replay, backup, drop_coroutines, ls, restore
from .streams import wrap_standard_streams
from .sweeps import sweep
from .web import ui

ACTOR_COMMANDS = (
    *(status, calls, cancel, forget, show, stop, ui, resume),
    *(ls, backup, restore, accept_replay, drop_coroutines, doctor),
)
LABORATORY_COMMANDS = (
    *(run, sweep, replay, play, explore, mutants, impossibility, linearizable),
    *(table, topology, scale, tradeoff, bench),
)
COMMANDS = *ACTOR_COMMANDS, *LABORATORY_COMMANDS
"""The commands, in the order in which ``--help`` lists them."""

# Typer bundles its own copy of Click and does not export Click's UsageError, so reach it through a subclass.
_TyperUsageError: type[Exception] = typer.BadParameter.__bases__[0]

app = typer.Typer(
    name="rayrdma",
    help="Operate replicated Ray actors, and run consensus protocols in a deterministic simulator or on Ray.",
    epilog=EXIT_CODES_HELP,
    add_completion=False,
    rich_markup_mode="rich",
    pretty_exceptions_enable=False,
)
for command in COMMANDS:
    app.command(rich_help_panel="Actors" if command in ACTOR_COMMANDS else "Laboratory")(command)


def _print_version(is_requested: bool) -> None:
    if is_requested:
        print(f"rayrdma {VERSION}")
        raise typer.Exit


@app.callback()
def _common_options(
    version: Annotated[
        bool, typer.Option("--version", callback=_print_version, is_eager=True, help="Show the version and exit.")
    ] = False,
) -> None:
    pass


def main(arguments: list[str] | None = None) -> int:
    """Run the command line and return the exit code.

    Args:
        arguments: the command-line arguments. If None, use ``sys.argv``, and also take over this process's standard
            output, standard error and SIGTERM handler.
    """
    # A trace holds many events but no reference cycles. At the default threshold of 700 allocations, garbage collection
    # would take a quarter of the run time.
    gc.set_threshold(50_000, 20, 50)
    try:
        if arguments is None:
            wrap_standard_streams()
            signal.signal(signal.SIGTERM, signal.default_int_handler)  # handle SIGTERM like Ctrl-C
        _check_arguments(sys.argv[1:] if arguments is None else arguments)
        code = app(arguments, prog_name="rayrdma", standalone_mode=False)
        sys.stdout.flush()
        if code == INTERRUPTED:  # Typer caught a Ctrl-C that arrived outside a `progress_reporter` block
            return _fail(INTERRUPTED, "interrupted")
        return code if isinstance(code, int) else 0
    except (Interrupted, KeyboardInterrupt) as error:
        # An interrupt leaves coroutines that were created but never started. Do not warn about each of them.
        warnings.filterwarnings("ignore", message="coroutine .* was never awaited")
        return _fail(INTERRUPTED, f"interrupted{_format_notes(error.__cause__ or error)}")
    except RayrdmaError as error:
        return _fail(error.exit_code, error)
    except _TyperUsageError as error:
        return _fail(UsageError.exit_code, _format_usage_error(error))
    except MemoryError as error:
        return _fail(EnvironmentProblem.exit_code, f"out of memory{_format_notes(error)}")
    except (Exception, SystemExit) as error:
        if isinstance(error, ModuleNotFoundError) and error.name in _EXTRAS:
            remedy = f"run pip install '.[{_EXTRAS[error.name]}]' in rayrdma's source directory"
            return _fail(EnvironmentProblem.exit_code, f"this command needs {error.name}: {remedy}")
        if isinstance(error, OSError) and error.errno in _UNWRITABLE_ERRNOS:
            return _fail(NotWritten.exit_code, f"cannot write {error.filename or 'a file'}: {error.strerror}")
        # Typer turns every broken pipe into SystemExit(1), even a pipe between actors. Report the original error.
        return _fail(
            RayrdmaError.exit_code,
            _report_internal_error(error.__context__ or error if isinstance(error, SystemExit) else error),
        )


_LIST_OPTION_SEPARATORS = {"--byzantine": ",", "--crash": ",", "--inputs": ",", "--partition": ";", "--pause": ","}
"""Maps each option that takes a list of values to the separator between the values."""


def _check_arguments(arguments: list[str]) -> None:
    """Reject arguments that are not UTF-8, and warn if a list option is repeated, since only its last value is used."""
    for argument in arguments:
        check_utf8(argument, "the argument")
    given = [argument.partition("=")[0] for argument in arguments]
    for option, separator in _LIST_OPTION_SEPARATORS.items():
        if given.count(option) > 1:
            warn(f"only the last {option} is used; pass it once, and separate the values with {separator!r}")


_EXTRAS = {
    **dict.fromkeys(("matplotlib", "networkx", "pyarrow", "pygraphviz", "scipy"), "lab"),
    "aiohttp": "ui",
}
"""Maps each optional dependency's module name to the pip extra that installs it."""
_UNWRITABLE_ERRNOS = {errno.ENOSPC, errno.EDQUOT, errno.EROFS}


def _report_internal_error(error: BaseException) -> str:
    """Save the traceback of an unexpected exception to a temporary file, and return the message for the user."""
    what = traceback.format_exception_only(error)[-1].strip()
    try:
        with tempfile.NamedTemporaryFile("w", prefix="rayrdma-", suffix=".traceback", delete=False) as file:
            file.writelines(traceback.format_exception(error))
    except OSError:
        return f"internal error: {what}"
    return f"internal error: {what}; please report it and attach {file.name}"


def _fail(code: int, error: object) -> int:
    line = " ".join(str(error).split()).replace("\x1b", "\\x1b")  # it may quote a user's text
    sys.stderr.write(f"rayrdma: {line}{_format_notes(error)}\n")
    return code


def _format_notes(error: object) -> str:
    return "".join(f"; {note}" for note in getattr(error, "__notes__", ()) if not is_traceback(note))


def _format_usage_error(error: Exception) -> str:
    message: str = error.format_message() if hasattr(error, "format_message") else str(error)
    is_missing = hasattr(error, "param_type")  # Click's MissingParameter, which Typer does not export
    if is_missing and (variable := getattr(getattr(error, "param", None), "envvar", None)):
        message = f"{message.rstrip('.')}: pass it, or set {variable}"
    context = getattr(error, "ctx", None)
    return f"{message.rstrip('.')}; see {context.command_path if context else 'rayrdma'} --help"
