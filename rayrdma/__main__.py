"""The ``rayrdma`` command, also as ``python -m rayrdma``."""

import signal
import sys


def main() -> int:
    """Run the command line and return the exit code."""
    # While modules are loading, no code can report Ctrl-C in one line. Let it kill the process without a traceback.
    handler = signal.signal(signal.SIGINT, signal.SIG_DFL)
    from rayrdma.cli import main as run

    signal.signal(signal.SIGINT, handler)
    return run()


if __name__ == "__main__":
    sys.exit(main())
