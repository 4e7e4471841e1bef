"""A failing background job is logged once per cause, and is listed while it fails."""

from rayrdma.framework.common import background_failures


def fail(actor_id, error):
    with background_failures.attempt(actor_id, "repair"):
        raise error


def test_a_cause_is_logged_once_and_listed_until_the_job_succeeds(caplog):
    for text in "disk full", "no route\nto host", "disk full":
        fail("a", OSError(text))
    assert caplog.messages == ["repair failed: OSError: disk full", "repair failed: OSError: no route to host"]
    assert (background_failures.failures("a"), background_failures.failures("b")) == (
        {"repair": "OSError: disk full"},
        {},
    )
    with background_failures.attempt("a", "repair"):
        pass
    assert background_failures.failures("a") == {}


def test_a_cause_that_returns_after_a_success_is_logged_again(caplog):
    fail("c", OSError("disk full"))
    background_failures.resolve("c", "repair")
    fail("c", OSError("disk full"))
    background_failures.forget("c")
    assert len(caplog.messages) == 2
    assert background_failures.failures("c") == {}
