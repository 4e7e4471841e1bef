# Alert rules for Prometheus. After a change: promtool test rules tests/clusters/alerts_test.yaml
# Several processes may report one object, so each rule takes their least or greatest value. The label ray_io_cluster
# keeps several Rays apart: KubeRay's PodMonitor adds it, and with one Ray it may be missing.
groups:
  - name: rayrdma
    rules:
      - alert: RayrdmaMayLoseNoMachine
        # An object on one machine never could lose one. By ALERTS the alert goes on after the day is over.
        expr: |
          min by (ray_io_cluster, object) (ray_rayrdma_may_lose_machines) <= 0
          and max by (ray_io_cluster, object) (ray_rayrdma_may_lose_machines) >= 0
          and on (ray_io_cluster, object) (
            max_over_time(ray_rayrdma_may_lose_machines[1d]) > 0 or ALERTS{alertname="RayrdmaMayLoseNoMachine"}
          )
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.object }} is lost with the next machine"
          description: Give Ray another machine, and restart none until `rayrdma status --wait healthy` returns.
      - alert: RayrdmaObjectLost
        # A process that is cut off says so, too, while the others go on.
        expr: max by (ray_io_cluster, object) (ray_rayrdma_may_lose_machines) < 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.object }} has lost most of its memories, and answers no call"
          description: If its machines are only cut off, connect them again. Else make it again, from its storage.
      - alert: RayrdmaObjectNotReported
        # An object that was stopped looks the same, so those of short jobs are left out, and the alert ends by itself.
        expr: |
          max by (ray_io_cluster, object) (max_over_time(ray_rayrdma_may_lose_machines[30m]))
          and max by (ray_io_cluster, object) (ray_rayrdma_may_lose_machines offset 1h)
          unless max by (ray_io_cluster, object) (ray_rayrdma_may_lose_machines)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Nothing reports {{ $labels.object }} any more"
          description: Unless it was stopped, its machines or Ray are gone, or Prometheus does not reach them.
      - alert: RayrdmaRingFull
        expr: max by (ray_io_cluster, object) (ray_rayrdma_ring_used) >= 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Calls of {{ $labels.object }} wait for a snapshot"
          description: "`rayrdma status` says why. See whether /dev/shm has room for its state."
      - alert: RayrdmaReplicaLags
        # A number of slots says little: a busy object decides thousands of them between two looks at its replicas.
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
          description: It would be slow to take over. `rayrdma status` says whether it takes part, and why not.
      - alert: RayrdmaUnstoredCallsPileUp
        # A busy object always has some; their number falls with each write to the storage.
        expr: max by (ray_io_cluster, object) (ray_rayrdma_unstored_calls > 0 and resets(ray_rayrdma_unstored_calls[2m]) == 0)
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.object }} does not get its calls into its storage"
          description: They would be lost with this Ray. See whether the storage is reached, and has room.
      - alert: RayrdmaMessagesWait
        expr: max by (ray_io_cluster, object) (ray_rayrdma_due_messages) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Messages of {{ $labels.object }} have been waiting for ten minutes"
          description: "`rayrdma status` names their receivers, and what has gone wrong."
      - alert: RayrdmaBackgroundJobFails
        expr: max by (ray_io_cluster, object) (ray_rayrdma_failing_jobs) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A background job of {{ $labels.object }} has been failing for five minutes"
          description: "`rayrdma status` names the job and its cause."
      - alert: RayrdmaManyFailOvers
        # A rolling restart changes the leader several times for each machine, and may set this off.
        expr: max by (ray_io_cluster, object) (increase(ray_rayrdma_fail_overs_total[15m])) > 10
        labels: {severity: warning}
        annotations:
          summary: "The leader of {{ $labels.object }} changes again and again"
          description: Its processes die or stand still. Look for a lack of memory or processors, and for a bad network.
