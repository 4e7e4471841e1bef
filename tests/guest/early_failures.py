"""A pytest plugin that prints each failure at once, and not only in the summary.

After a failed test, the teardown waits for the actors that it left. On a guest's slow clock that takes 24 minutes, and
a guest that is stopped meanwhile never prints its summary.
"""

import pytest


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.failed:
        terminal = item.config.get_terminal_writer()
        terminal.line(f"\n{report.nodeid} failed in its {report.when}:\n{report.longreprtext}")
        terminal.flush()
    return report
