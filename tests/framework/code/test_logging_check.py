"""A constructor's logging setup does not reach the replicas, and the creator is warned about that."""

import logging
import sys
import warnings

import pytest

import rayrdma

AUDIT = logging.getLogger("audit of a test")
LIBRARY = "import logging\nlogging.getLogger(__name__).setLevel(logging.INFO)\n"


@pytest.fixture(autouse=True)
def reset_logger():
    yield
    AUDIT.setLevel(logging.NOTSET)
    AUDIT.handlers.clear()


def warnings_of(recwarn):
    return [str(each.message) for each in recwarn if "configures the logger" in str(each.message)]


def class_that_calls(setup):
    class Audit:
        def __init__(self):
            setup()

    return rayrdma.replicated(Audit)


@pytest.mark.parametrize(
    "setup",
    [
        lambda: logging.getLogger("audit of a test").setLevel(logging.INFO),
        lambda: logging.getLogger("audit of a test").addHandler(logging.StreamHandler()),
    ],
    ids=["level", "handler"],
)
def test_a_constructor_that_configures_a_logger_causes_one_warning(simulated_cluster, recwarn, setup):
    warnings.simplefilter("always")
    audit = class_that_calls(setup)
    audit.remote()
    audit.remote()
    (warning,) = warnings_of(recwarn)
    assert warning.startswith("Audit.__init__ configures the logger 'audit of a test', but runs in this process")


def test_basic_config_is_reported_even_if_it_changes_nothing_in_the_caller(simulated_cluster, recwarn):
    class Audit:
        def __init__(self):
            logging.basicConfig(level=logging.INFO)  # pytest has already given the root logger a handler

    rayrdma.replicated(Audit).remote()
    (warning,) = warnings_of(recwarn)
    assert "the logger 'root'" in warning


def test_getting_a_logger_or_importing_a_library_causes_no_warning(simulated_cluster, recwarn, tmp_path, monkeypatch):
    (tmp_path / "library_with_a_logger.py").write_text(LIBRARY)
    monkeypatch.syspath_prepend(tmp_path)

    def setup():
        logging.getLogger("audit of a test").addHandler(logging.NullHandler())
        __import__("library_with_a_logger")

    class_that_calls(setup).remote()
    assert sys.modules.pop("library_with_a_logger")
    assert not warnings_of(recwarn)
