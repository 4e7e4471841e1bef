# Alert rules for Prometheus. After a change: promtool test rules tests/clusters/alerts_test.yaml
# The label `object` is the name of a replicated actor. Several processes may report the same actor, so each rule takes
# their minimum or maximum. The label ray_io_cluster distinguishes Ray clusters. KubeRay's PodMonitor adds it, and it
# may be absent if there is only one cluster.
groups:
  - name: rayrdma
    rules:
      - alert: RayrdmaMayLoseNoMachine
        # Fire only if the actor could tolerate a node loss within the last day, which excludes single-node actors.
        # The ALERTS term keeps the alert firing after that day has passed.
        expr: |
          min by (ray_io_cluster, object) (ray_rayrdma_may_lose_machines) <= 0
          and max by (ray_io_cluster, object) (ray_rayrdma_may_lose_machines) >= 0
          and on (ray_io_cluster, object) (
            max_over_time(ray_rayrdma_may_lose_machines[1d]) > 0 or ALERTS{alertname="RayrdmaMayLoseNoMachine"}
          )
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.object }} cannot survive another node failure"
          description: Add a node to the Ray cluster, and do not restart any node until `rayrdma status --wait healthy` returns.
      - alert: RayrdmaObjectLost
        # Take the maximum: a partitioned process also reports a loss, while the others keep serving.
        expr: max by (ray_io_cluster, object) (ray_rayrdma_may_lose_machines) < 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.object }} has lost a majority of its log copies and is unavailable"
          description: If the actor's nodes are only partitioned, reconnect them. Otherwise restore the actor from storage.
      - alert: RayrdmaObjectNotReported
        # A deliberately stopped actor also stops reporting. So the rule ignores actors that did not exist an hour
        # ago, and the alert resolves by itself after 30 minutes.
        expr: |
          max by (ray_io_cluster, object) (max_over_time(ray_rayrdma_may_lose_machines[30m]))
          and max by (ray_io_cluster, object) (ray_rayrdma_may_lose_machines offset 1h)
          unless max by (ray_io_cluster, object) (ray_rayrdma_may_lose_machines)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No process reports metrics for {{ $labels.object }} any more"
          description: Unless the actor was stopped, its nodes or the Ray cluster are down, or Prometheus cannot reach them.
      - alert: RayrdmaRingFull
        expr: max by (ray_io_cluster, object) (ray_rayrdma_ring_used) >= 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Calls of {{ $labels.object }} are waiting for a snapshot"
          description: "`rayrdma status` shows the cause. Check that /dev/shm has enough space for the actor's state."
      - alert: RayrdmaReplicaLags
        # Measure lag in time, not in slots: a busy actor decides thousands of slots between two polls of its replicas.
        expr: |
          min by (ray_io_cluster, object, replica) (ray_rayrdma_lag_slots) > 0
          and (
            max by (ray_io_cluster, object, replica) (ray_rayrdma_applied_slots)
            < on (ray_io_cluster, object) group_left
            max by (ray_io_cluster, object) (ray_rayrdma_applied_slots offset 1m)
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.replica }} is more than a minute behind"
          description: A failover to this replica would be slow. Run `rayrdma status` to see whether it is following the log.
      - alert: RayrdmaUnstoredCallsPileUp
        # A busy actor always has unstored calls, but each write to storage lowers the count. Fire if it never drops.
        expr: max by (ray_io_cluster, object) (ray_rayrdma_unstored_calls > 0 and resets(ray_rayrdma_unstored_calls[2m]) == 0)
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.object }} is not writing its calls to storage"
          description: The unstored calls would be lost if the Ray cluster failed. Check that the storage is reachable and not full.
      - alert: RayrdmaMessagesWait
        expr: max by (ray_io_cluster, object) (ray_rayrdma_due_messages) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Messages of {{ $labels.object }} have been waiting for ten minutes"
          description: "`rayrdma status` lists their receivers and the delivery errors."
      - alert: RayrdmaBackgroundJobFails
        expr: max by (ray_io_cluster, object) (ray_rayrdma_failing_jobs) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A background job of {{ $labels.object }} has been failing, or its calls stuck, for five minutes"
          description: "`rayrdma status` names the job and its cause. `rayrdma calls` lists a call that blocks the actor."
      - alert: RayrdmaWorkflowFailed
        # The count is part of the actor's state, so it continues in another series when the reporting process changes.
        expr: >-
          max by (ray_io_cluster, object) (ray_rayrdma_failed_calls)
          > min by (ray_io_cluster, object) (min_over_time(ray_rayrdma_failed_calls[15m]))
        labels: {severity: warning}
        annotations:
          summary: "A call, task or message of {{ $labels.object }} has failed, and no caller has collected the error"
          description: "`rayrdma calls` lists calls and tasks, and `rayrdma status` messages. The actor's log has the traceback."
      - alert: RayrdmaManyFailOvers
        # A rolling restart changes the leader several times per node, and may trigger this alert.
        # The reporting process may be the leader that keeps dying, so each series may be short, with gaps in between.
        expr: max by (ray_io_cluster, object) (max_over_time(ray_rayrdma_recent_fail_overs[5m])) > 10
        labels: {severity: warning}
        annotations:
          summary: "The leader of {{ $labels.object }} keeps changing"
          description: The actor's replicas are crashing or stalling. Check for memory or CPU pressure and for network problems.
