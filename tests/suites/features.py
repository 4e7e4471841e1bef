"""The live tests that CI runs for each feature. A new feature adds a line.

A test that is not slow stays in ``make test``. The others form the suite ``features``, together with the tests marked
``stock``. The suite ``python311`` adds one test over verbs in a virtual machine (`tests.guest.suite.SMOKE`).
"""

_LABORATORY = {
    "protocols and transports": "test_protocols.py::test_rounds_decide_in_the_delays_of_the_common_case",
    "a user's protocol": "test_own_protocol.py::test_from_a_file",
    "a user's checks": "test_verdicts.py::test_both_engines_agree",
    "graphs": "test_graphs.py::test_two_survivors_of_ten_decide_on_the_petersen_graph",
    "a thousand processes": "test_thousand.py::test_all_kinds_of_fault_together",
    "grouped processes": "test_shared_actors.py::test_the_crash_of_a_packed_process_stops_it_alone",
    "crashed memories": "test_kills.py::test_one_killed_memory_of_three_changes_nothing_and_two_block",
    "pauses": "test_kills.py::test_a_planned_pause",
    "partitions": "test_partitions.py::test_who_is_cut_off_is_not_waited_for_and_comes_back",
    "restarts": "test_restarts.py::test_who_starts_anew_has_its_stable_storage_and_gets_what_is_sent_to_it",
    "durations and samples": "test_time.py::test_a_duration_outlasts_the_decisions_and_the_timeout",
    "links": "test_links.py::test_a_round_comes_to_rest_only_when_its_links_are_empty",
    "downtime": "test_downtime.py::test_a_set_of_processes_joins_late_and_learns_the_decision",
    "Byzantine faults": "test_byzantine.py::test_two_attackers_of_five_do_not_stop_the_backup",
    "Ctrl-C": "test_cleanup.py::test_ctrl_c_is_one_line_and_exit_code_130",
    "rayrdma explore": "test_exploration.py::test_a_search_on_ray_finds_what_one_on_this_machine_finds",
    "rayrdma scale": "test_shards.py::test_a_run_goes_on_without_a_shard_that_dies_in_a_phase",
    "rayrdma sweep": "test_sweep.py::test_live_points_have_times_and_costs",
    "runs through Ray Client": "test_ray_client.py::test_a_run_with_crashes_decides_through_ray_client",
    "costs": "test_costs.py::test_untraced_counts_equal_the_simulators",
    "addresses and metrics": "test_clusters.py::test_a_cluster_of_two_nodes_is_reached_by_its_address_and_by_a_job",
}
_FRAMEWORK = {
    "failover": "api/test_replicated.py::test_each_call_is_carried_out_once_whoever_is_killed",
    "Ray's API and async methods": "api/test_ray_api.py",
    "finalizers, ends_with_job and Ray Serve": "api/test_lifecycle_on_ray.py",
    "an upgrade of rayrdma": "api/test_upgrade.py::test_an_object_lives_on_when_rayrdma_itself_is_upgraded",
    "an upgrade of a class": "outside/test_jobs.py::test_a_fix_reaches_the_tasks",
    "references": "caller/remote/test_references.py::test_a_reference_reaches_a_task",
    "tunnels": "caller/sessions/test_tunnel.py::test_a_real_tunnel_carries_every_kind_of_call",
    "atomic actors": "code/test_ray_guard.py::test_half_a_method_stays_unless_it_is_atomic",
    "actors at import": "code/test_actors_at_import_on_ray.py::test_a_ray_client_imports_the_module",
    "forks": "common/test_forks.py::test_parent_and_child_go_on_each_by_itself",
    "names": "directory/test_names.py::test_each_namespace_has_its_own_names",
    "pools": "directory/test_pools.py::test_nothing_is_lost_or_twice_when_its_processes_are_killed",
    "backups": "directory/test_pools.py::test_the_next_cluster_has_each_of_them_and_each_has_a_backup",
    "restores": "directory/test_handle_recovery.py::test_every_feature_survives_in_the_next_ray",
    "Ray Client": "directory/test_ray_client.py",
    "the loss of a node": "hosting/test_multi_node.py::test_the_loss_of_a_machine_is_survived",
    "autoscaling": "hosting/test_autoscaler.py::test_an_actor_gets_the_nodes_that_it_lacks",
    "calls to tasks and actors": "outside/test_real_ray.py::test_references_and_handles_survive_a_kill",
    "steps": "outside/test_real_ray.py::test_each_form_of_step_survives_a_kill",
    "serializers": "outside/test_serializers.py::test_a_registered_serializer_is_honoured",
    "buckets": "persistence/test_bucket.py::test_large_arrays_are_stored_in_a_bucket_once_and_restored",
    "primitives": "primitives/test_interruptions.py::test_real_primitives_lose_nothing",
    "groups": "primitives/test_group.py::test_they_agree_whoever_is_killed",
    "messages": "services/test_message_delivery.py::test_messages_outlive_their_dispatcher_and_their_receivers_leader",
    "the UI, call ids, let_finish": "ui/test_browser.py::test_the_page_follows_an_actor_through_a_kill_and_a_freeze",
}
_OTHERS = {
    "the commands for actors": "cli/actors/test_every_feature.py::test_every_command_works_with_every_feature",
    "one verdict in all engines": "laboratory/differential/test_differential.py::test_ray_gives_the_right_verdict",
    "rayrdma table": "cli/test_live.py::test_the_live_part_of_the_table",
    "rayrdma bench": "laboratory/bench/test_figures.py::test_every_process_of_the_arena_decides_in_two_delays",
    "diagrams": "laboratory/results/test_diagram.py::test_a_live_run_is_drawn_with_causes_before_effects",
    "Optuna and Ray Tune": "integrations/test_optuna_live.py",
    "experiments on several nodes": "machines/test_loss.py::test_rounds_go_on_whatever_becomes_of_another_machine",
}
FEATURES = {
    **{feature: f"tests/actors/{test}" for feature, test in _LABORATORY.items()},
    **{feature: f"tests/framework/{test}" for feature, test in _FRAMEWORK.items()},
    **{feature: f"tests/{test}" for feature, test in _OTHERS.items()},
}
"""The ID of each feature's test, or of the file with its tests."""
