# What the alert rules do with the courses that objects take: promtool test rules tests/clusters/alerts_test.yaml
rule_files: [../../clusters/manifests/alerts.yaml]
evaluation_interval: 1m
tests:
  - name: machines are lost
    interval: 1m
    input_series:
      - {series: 'ray_rayrdma_may_lose_machines{object="single", WorkerId="a"}', values: 0x1600}
      - {series: 'ray_rayrdma_may_lose_machines{object="mended", WorkerId="a"}', values: 1x4 0 1x1600}
      - {series: 'ray_rayrdma_may_lose_machines{object="weak", WorkerId="a"}', values: 1x4 stale}
      - {series: 'ray_rayrdma_may_lose_machines{object="weak", WorkerId="b"}', values: _x5 0x1600}
      - {series: 'ray_rayrdma_may_lose_machines{object="cut", WorkerId="a"}', values: 1x4 -1x9 1x1600}
      - {series: 'ray_rayrdma_may_lose_machines{object="cut", WorkerId="b"}', values: 1x4 0x9 1x1600}
      - {series: 'ray_rayrdma_may_lose_machines{object="lost", WorkerId="a"}', values: 1x4 -1x1600}
    promql_expr_test:
      - eval_time: 4m
        expr: &firing count by (alertname, object) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 10m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RayrdmaMayLoseNoMachine", object="weak"}', value: 1}
          - {labels: '{alertname="RayrdmaMayLoseNoMachine", object="cut"}', value: 1}
          - {labels: '{alertname="RayrdmaObjectLost", object="lost"}', value: 1}
      - eval_time: 26h
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RayrdmaMayLoseNoMachine", object="weak"}', value: 1}
          - {labels: '{alertname="RayrdmaObjectLost", object="lost"}', value: 1}
  - name: objects vanish
    interval: 1m
    input_series:
      - {series: 'ray_rayrdma_may_lose_machines{object="old", WorkerId="a"}', values: 1x70 stale}
      - {series: 'ray_rayrdma_may_lose_machines{object="short", WorkerId="a"}', values: _x60 1x10 stale}
      - {series: 'ray_rayrdma_may_lose_machines{object="moved", WorkerId="a"}', values: 1x70 stale}
      - {series: 'ray_rayrdma_may_lose_machines{object="moved", WorkerId="b"}', values: _x72 1x60}
    promql_expr_test:
      - eval_time: 75m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RayrdmaObjectNotReported", object="old"}', value: 1}
      - eval_time: 110m
        expr: *firing
        exp_samples: []
  - name: a busy object is well, and a stuck one is not
    interval: 1m
    input_series:
      - {series: 'ray_rayrdma_ring_used{object="busy", replica="a"}', values: 0.5 1 0.2 1 0.9 1 0.1 1 0.5 1 0.3 1 0.4}
      - {series: 'ray_rayrdma_ring_used{object="stuck", replica="a"}', values: 0.5 1x12}
      - {series: 'ray_rayrdma_applied_slots{object="busy", replica="a"}', values: 5000+100000x12}
      - {series: 'ray_rayrdma_applied_slots{object="busy", replica="b"}', values: 0+100000x12}
      - {series: 'ray_rayrdma_lag_slots{object="busy", replica="b"}', values: 5000x12}
      - {series: 'ray_rayrdma_applied_slots{object="stuck", replica="a"}', values: 10x12}
      - {series: 'ray_rayrdma_applied_slots{object="stuck", replica="b"}', values: 7x12}
      - {series: 'ray_rayrdma_lag_slots{object="stuck", replica="b"}', values: 3x12}
      - {series: 'ray_rayrdma_unstored_calls{object="busy"}', values: 9 4 8 3 9 2 7 1 9 4 8 3 9}
      - {series: 'ray_rayrdma_unstored_calls{object="stuck"}', values: 0+5x12}
      - {series: 'ray_rayrdma_due_messages{object="busy"}', values: 3 1 2 0 5 1 1 0 4 2 2 1 1}
      - {series: 'ray_rayrdma_due_messages{object="stuck"}', values: 1x12}
      - {series: 'ray_rayrdma_failing_jobs{object="busy"}', values: 0 1 1 0 0 2 0 0 1 0 0 1 1}
      - {series: 'ray_rayrdma_failing_jobs{object="stuck"}', values: 0 1x12}
      # Old failures raise no alert when another process reports them, but a new one does.
      - {series: 'ray_rayrdma_failed_calls{object="busy", WorkerId="1"}', values: 3x5 stale}
      - {series: 'ray_rayrdma_failed_calls{object="busy", WorkerId="2"}', values: _x7 3x5}
      - {series: 'ray_rayrdma_failed_calls{object="stuck", WorkerId="1"}', values: 3x5 stale}
      - {series: 'ray_rayrdma_failed_calls{object="stuck", WorkerId="2"}', values: _x7 4x5}
      - {series: 'ray_rayrdma_recent_fail_overs{object="busy"}', values: 0x5 6x6}
      # The leader dies again and again, and each of its successors starts a new series.
      - {series: 'ray_rayrdma_recent_fail_overs{object="stuck", WorkerId="1"}', values: 2 4 stale}
      - {series: 'ray_rayrdma_recent_fail_overs{object="stuck", WorkerId="2"}', values: _x5 8 stale}
      - {series: 'ray_rayrdma_recent_fail_overs{object="stuck", WorkerId="3"}', values: _x10 12 stale}
    promql_expr_test:
      - eval_time: 12m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RayrdmaRingFull", object="stuck"}', value: 1}
          - {labels: '{alertname="RayrdmaReplicaLags", object="stuck"}', value: 1}
          - {labels: '{alertname="RayrdmaUnstoredCallsPileUp", object="stuck"}', value: 1}
          - {labels: '{alertname="RayrdmaMessagesWait", object="stuck"}', value: 1}
          - {labels: '{alertname="RayrdmaBackgroundJobFails", object="stuck"}', value: 1}
          - {labels: '{alertname="RayrdmaWorkflowFailed", object="stuck"}', value: 1}
          - {labels: '{alertname="RayrdmaManyFailOvers", object="stuck"}', value: 1}
