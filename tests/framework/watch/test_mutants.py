"""The tests of the hook fail if one of its rules is removed."""

import csv
import gc
import importlib
import os
import platform
import queue
import warnings
from functools import partial
from pathlib import Path

import numpy as np
import pytest

from rayrdma.framework.determinism.install import installed
from rayrdma.framework.watch import hook
from rayrdma.laboratory.mutants.diff import read_patches
from tests.framework.core.serde import test_leftovers
from tests.framework.watch import (
    outside_idioms,
    test_aliases,
    test_bad_input,
    test_caches,
    test_callbacks,
    test_cleanup,
    test_cost,
    test_documents,
    test_garbage,
    test_guard,
    test_holdings,
    test_hook,
    test_process_values,
    test_refused_messages,
    test_refused_wakeups,
    test_threads,
)
from tests.simulation.mutants.mutant import Mutant
from tests.simulation.test_execution_rules import install

_cached_queue = queue.Queue()
UNNEEDED = ("own_work", "overflow") if hook.HOOK_REPLACERS else ("replaced_hook", "deep_read")
"""The rules that only the other source of events needs."""
PATCHES = [patch for patch in read_patches(Path(__file__).with_name("mutants.diff")) if patch.told_by not in UNNEEDED]
flags_each_call = test_process_values.test_a_value_of_the_process_flags_each_call_that_may_keep_it


def is_flagged(function):
    leader = test_hook.actor_for(function)
    leader.ask("call", 1)
    assert leader.sessions.flagged


def is_refused(method):
    assert test_bad_input.verdict(method, "") == "refused"


def opens_once():
    with warnings.catch_warnings(action="ignore", category=ResourceWarning):  # the guard lets no file be closed
        try:
            test_cleanup.test_a_refused_step_ends_its_call_and_does_its_io_once("opening", True)
        finally:
            gc.collect()


def with_monkeypatch(test, *args):
    with pytest.MonkeyPatch.context() as monkeypatch:
        test(*args, monkeypatch)


spares_bystander = test_cleanup.test_a_call_that_a_refused_step_wakes_runs_once_and_to_its_end
repeats_nothing = test_refused_wakeups.test_a_call_that_is_refused_after_a_wait_is_cancelled_and_repeats_nothing
finalizes_once = test_garbage.test_a_finalizer_runs_once_while_its_method_waits
mails_once = test_refused_messages.test_only_the_message_at_fault_fails_and_none_repeats_its_io
collects_once = test_callbacks.test_an_async_generator_in_a_cycle_is_cleaned_up_once_if_the_followers_collect_it_first
undoes_stock = test_holdings.test_so_is_one_of_a_class_attribute_or_a_default
keeps_a_generator = test_callbacks.test_a_snapshot_of_a_waiting_call_keeps_the_cleanup_of_its_async_generator
finds_instance = test_leftovers.test_the_loss_of_other_references_to_its_class_does_not_hide_an_instance
SCENARIOS = {
    "replaced_hook": partial(is_refused, "replacing_for_a_while"),
    "lost_hook": test_bad_input.test_a_call_that_catches_an_interrupt_is_refused_whatever_it_raises,
    "overflow": partial(test_bad_input.test_a_method_is_still_watched_after_a_recursion_error, "converting"),
    "deep_read": test_bad_input.test_a_read_cannot_change_the_state_after_a_recursion_error,
    "deep_stack": test_bad_input.test_no_depth_of_the_stack_hides_a_change,
    "repeated_cleanup": partial(test_cleanup.test_a_refused_step_ends_its_call_and_does_its_io_once, "plain", True),
    "refused_cleanup": partial(test_cleanup.test_a_refused_step_ends_its_call_and_does_its_io_once, "plain", False),
    "discarded_cleanup": partial(test_cleanup.test_a_refused_step_ends_its_call_and_does_its_io_once, "plain", False),
    "postponed_cleanup": test_cleanup.test_a_cleanup_that_is_refused_even_when_muted_repeats_no_io,
    "muted_file": opens_once,
    "muted_result": partial(test_cleanup.test_a_refused_step_ends_its_call_and_does_its_io_once, "stubborn", False),
    "muted_child": partial(test_cleanup.test_a_refused_step_ends_its_call_and_does_its_io_once, "iterating", True),
    "woken_task": partial(spares_bystander, "careless", False),
    "muted_bystander": partial(spares_bystander, "careless", True),
    "failed_method": partial(test_cleanup.test_a_finalizer_of_a_failed_call_is_watched, "fail"),
    "failed_coroutine": partial(test_cleanup.test_a_finalizer_of_a_failed_call_is_watched, "fail_async"),
    "failed_task": partial(test_cleanup.test_a_finalizer_of_a_failed_call_is_watched, "fail_in_task"),
    "generator_in_a_cycle": partial(test_cleanup.test_a_finalizer_in_a_reference_cycle_runs_once, "retry"),
    "object_in_a_cycle": partial(test_cleanup.test_a_finalizer_in_a_reference_cycle_runs_once, "retry_with_object"),
    "finalize_in_a_cycle": partial(test_cleanup.test_a_finalizer_in_a_reference_cycle_runs_once, "retry_with_finalize"),
    "cycle_after_a_wait": partial(test_cleanup.test_a_finalizer_in_a_reference_cycle_runs_once, "retry_async"),
    "muted_family": partial(
        test_cleanup.test_the_cancellation_of_a_parent_repeats_no_cleanup_of_its_children, "with_child"
    ),
    "verdict_order": test_cleanup.test_a_call_whose_io_is_rolled_back_for_another_is_cancelled_and_repeats_nothing,
    "acting_bystander": test_cleanup.test_a_call_whose_io_is_rolled_back_for_another_is_cancelled_and_repeats_nothing,
    "repeated_callback": partial(repeats_nothing, "done_callback", "timer"),
    "callback_for_ever": test_refused_wakeups.test_a_callback_is_skipped_only_once,
    "cancelled_future": test_refused_wakeups.test_the_cancellation_of_a_future_does_not_repeat_its_callback,
    "task_of_a_callback": partial(repeats_nothing, "task_of_callback", "timer"),
    "refused_result": partial(repeats_nothing, "cleanup", "step"),
    "discarded_result": test_refused_wakeups.test_a_result_is_not_discarded_for_the_fault_of_a_call_that_it_wakes,
    "cycle_of_a_waiting_call": partial(finalizes_once, "at_once", "object"),
    "cycle_of_a_first_step": partial(finalizes_once, "in_first_step", "object"),
    "early_collection": test_garbage.test_a_collection_after_the_method_does_not_hide_its_finalizer,
    "discarded_cycle": partial(finalizes_once, "keeping_a_cycle", "object"),
    "long_discarded_cycle": partial(finalizes_once, "keeping_a_long_cycle", "object"),
    "discarded_context": partial(finalizes_once, "keeping_a_variable", "object"),
    "outlived_call": partial(test_garbage.test_a_finalizer_that_outlives_its_function_runs_once, "returning"),
    "later_message": test_refused_messages.test_a_message_is_not_blamed_for_the_change_of_an_earlier_one,
    "retried_message": partial(mails_once, "", "write change", "another"),
    "thread": partial(test_threads.test_a_change_on_a_thread_is_refused_and_undone, "threaded"),
    "thread_of_a_logger": partial(test_threads.test_the_threads_of_a_step_or_a_logger_may_change_a_global, "logging"),
    "survived_guard": partial(
        test_guard.test_a_call_that_survives_the_guard_is_not_copied_by_running_it_again, "in_gather"
    ),
    "unguarded_upgrade": test_guard.test_an_upgrade_does_not_run_new_io_above_a_wait,
    "executor_call": partial(test_callbacks.test_a_compiled_function_runs_once, "in_thread"),
    "compiled_callback": partial(test_callbacks.test_a_compiled_function_runs_once, "soon"),
    "compiled_timer": partial(test_callbacks.test_a_compiled_function_runs_once, "later"),
    "abandoned_generator": partial(
        test_callbacks.test_an_async_generator_that_a_call_leaves_in_a_cycle_is_cleaned_up_with_that_call, "itself"
    ),
    "collected_generator": collects_once,
    "own_copy": partial(
        test_aliases.test_a_rollback_that_copies_the_part_does_not_let_replays_change_the_global, "users", "tag"
    ),
    "generator_in_frames": partial(keeps_a_generator, "early"),
    "generator_in_base": partial(keeps_a_generator, "early"),
    "loaded_generator": partial(keeps_a_generator, "late"),
    "cleanup_in_restore": test_callbacks.test_the_cleanup_of_a_call_that_a_restore_cancels_runs_once,
    "cleanup_in_check": test_callbacks.test_a_check_with_another_python_runs_no_cleanup,
    "tried_cache": partial(with_monkeypatch, test_caches.test_a_trial_leaves_a_cache_as_it_was, "Visits", "nested"),
    "nested_cache": partial(with_monkeypatch, test_caches.test_a_trial_leaves_a_cache_as_it_was, "Visits", "instance"),
    "lasting_cache": partial(with_monkeypatch, test_caches.test_a_trial_leaves_a_cache_as_it_was, "Visits", "large"),
    "checked_cache": partial(
        with_monkeypatch, test_caches.test_so_does_the_check_of_a_base_with_a_waiting_call, "_large"
    ),
    "hidden_instance": partial(finds_instance, "collect"),
    "swapped_class": partial(finds_instance, "swap"),
    "hidden_cycle": test_garbage.test_a_collection_during_the_method_does_not_hide_its_finalizer,
    "inside_a_hook": test_guard.test_a_copy_that_is_discarded_inside_a_hook_has_no_effect,
    "own_work": test_bad_input.test_what_rayrdma_calls_for_its_own_work_is_not_watched,
    "named_client": lambda: test_bad_input.verdict("draw", "") == "flagged" or pytest.fail("it was replayed"),
    "held_client": test_bad_input.test_each_step_of_a_coroutine_that_holds_a_client_is_flagged,
    "closed_argument": partial(test_cost.test_a_similar_method_that_reaches_other_code_is_watched, "argument"),
    "cached_input": partial(flags_each_call, "cached_uuid"),
    "input_at_import": partial(flags_each_call, "clock_at_import"),
    "kept_row": partial(
        with_monkeypatch, test_cost.test_a_change_of_a_value_that_an_earlier_call_has_kept_is_undone, "kept_row"
    ),
    "nested_alias": partial(
        with_monkeypatch, test_holdings.test_a_change_through_a_nested_alias_is_undone, "by_default"
    ),
    "moved_alias": test_holdings.test_so_is_one_through_an_alias_that_another_method_has_moved,
    "alias_of_an_attribute": partial(undoes_stock, test_holdings.Stocked.by_self, "Stocked.STOCK"),
    "alias_of_a_default": partial(undoes_stock, test_holdings.DefaultStock.by_default, "the default"),
    "alias_from_a_factory": partial(undoes_stock, test_holdings.CopiedStock.by_copy, "the default"),
    "library_model": partial(with_monkeypatch, test_documents.test_only_a_change_is_refused, "model", 3),
    "library_document": partial(with_monkeypatch, test_documents.test_only_a_change_is_refused, "image", 3),
    "other_variable": partial(
        with_monkeypatch, test_hook.test_a_replay_notices_another_value_of_a_variable_which_the_log_lacks
    ),
    "compiled_function": partial(is_flagged, lambda n: os.getloadavg() and n),
    "python_function": partial(is_flagged, lambda n: platform.python_version()),
    "older_queue": partial(is_flagged, lambda n: _cached_queue.qsize()),
}
"""Any other mutant is named after the idiom that it fails to refuse."""


@pytest.fixture
def _new_variables():
    """Give the idioms their first values, and discard what a mutant lets them change."""
    importlib.reload(outside_idioms)
    importlib.reload(test_holdings)  # the analysis of a class is cached
    limit = csv.field_size_limit()
    with np.errstate(**np.geterr()):
        yield
    csv.field_size_limit(limit)
    vars(outside_idioms).pop("number_1", None)
    importlib.reload(outside_idioms)
    importlib.reload(test_holdings)


@pytest.mark.usefixtures("_new_variables")
@pytest.mark.parametrize("patch", PATCHES, ids=lambda patch: patch.told_by)
def test_a_mutant_is_caught(patch, monkeypatch):
    refuse = partial(test_hook.test_a_change_outside_the_instance_is_refused_and_undone, patch.told_by)
    install(Mutant(patch.name, "", patch.edits), monkeypatch)
    # `rejecting_missing_names` is of no use here, because the hook follows no lines beside its tracer.
    monkeypatch.setattr(hook, "find_interruption", (errors := []).append)
    with installed(), pytest.raises((AssertionError, pytest.fail.Exception)):
        SCENARIOS.get(patch.told_by, refuse)()
    assert not errors
