# A three-node Ray cluster whose replicated actors can use transport="verbs", for KubeRay 1.5.1 or later:
#   kubectl apply -f clusters/manifests/raycluster-rdma.yaml
# It shows only what RDMA needs. For production, add the Redis, the storage and the disruption budget of raycluster.yaml.
apiVersion: ray.io/v1
kind: RayCluster
metadata:
  name: rayrdma
spec:
  rayVersion: 2.61.0
  authOptions: {mode: token}
  headGroupSpec:
    rayStartParams: {}
    template: &node
      # RoCE needs a network interface of the device in the pod. Name your Multus attachment here, or use
      # hostNetwork with dnsPolicy: ClusterFirstWithHostNet.
      # metadata:
      #   annotations: {k8s.v1.cni.cncf.io/networks: rdma-network}
      spec:
        affinity:  # Require one pod per host. Otherwise a single host failure could destroy two log copies.
          podAntiAffinity:
            requiredDuringSchedulingIgnoredDuringExecution:
              - topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {ray.io/cluster: rayrdma}
        containers:
          - name: ray
            image: YOUR-REGISTRY/rayrdma-rdma  # It needs rayrdma, pyverbs and your device's libibverbs provider.
            env:
              - {name: RAY_core_worker_internal_heartbeat_ms, value: "50"}  # Calls notice a dead process sooner.
              # - {name: RAYRDMA_DEVICE, value: mlx5_0}  # Needed only if the pod sees devices of several fabrics.
            securityContext:
              runAsUser: 0  # Kubernetes grants added capabilities only to root.
              capabilities:
                add: [IPC_LOCK]  # Lifts the limit on locked memory, which containers inherit from their runtime.
            resources:
              # Use the resource name that your RDMA device plugin advertises. It mounts /dev/infiniband.
              limits: {cpu: "2", memory: 8Gi, rdma/hca_shared_devices_a: "1"}
            volumeMounts:
              - {name: shared-memory, mountPath: /dev/shm}
        volumes:
          - name: shared-memory
            emptyDir: {medium: Memory, sizeLimit: 6Gi}
  workerGroupSpecs:
    - groupName: workers
      replicas: 2
      minReplicas: 2
      maxReplicas: 10
      rayStartParams: {}
      template: *node
