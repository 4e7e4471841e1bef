# A three-node Ray cluster for KubeRay 1.5.1 or later, with a Redis that lets it survive the loss of its head node:
#   kubectl apply -f clusters/manifests/raycluster.yaml
# To let actors outlive the cluster, remove each "#storage " below and create the ReadWriteMany claim rayrdma-storage.
# For a bucket, such as s3://bucket/folder, setting RAYRDMA_STORAGE_PATH is enough.
apiVersion: ray.io/v1
kind: RayCluster
metadata:
  name: rayrdma
spec:
  rayVersion: 2.61.0
  authOptions: {mode: token}  # Ray 2.61 and later require a token. KubeRay stores it in the secret "rayrdma".
  gcsFaultToleranceOptions:  # Without this, losing the head node loses every actor that has no storage path.
    redisAddress: rayrdma-redis:6379  # To use your own Redis, add redisPassword and delete the Redis resources below.
  headGroupSpec:
    rayStartParams: {}
    template:
      spec:
        affinity:  # Only preferred: after the loss of one host of three, a new head has to share a host with a worker.
          podAntiAffinity:
            preferredDuringSchedulingIgnoredDuringExecution: &own-host
              - weight: 100
                podAffinityTerm:
                  topologyKey: kubernetes.io/hostname
                  labelSelector:
                    matchLabels: {ray.io/cluster: rayrdma}
        #storage securityContext: {fsGroup: 100}  # the group of the image's user
        containers: &containers
          - name: ray
            image: rayproject/ray:2.61.0-py314
            env:
              - {name: RAY_core_worker_internal_heartbeat_ms, value: "50"}  # Calls notice a dead process sooner.
              #storage - {name: RAYRDMA_STORAGE_PATH, value: /storage}
            #storage lifecycle:  # Restore stored actors and their timers as soon as all nodes have joined.
            #storage   postStart:
            #storage     exec:  # If your job has a working directory or env_vars, add --working-dir or --runtime-env.
            #storage       command: [sh, -c, "(for _ in `seq 30`; do rayrdma resume --machines 3 && break; sleep 10; done) >/tmp/resume.log 2>&1 &"]
            resources:
              limits: {cpu: "2", memory: 8Gi}
            volumeMounts:
              - {name: shared-memory, mountPath: /dev/shm}
              #storage - {name: storage, mountPath: /storage}
        volumes: &volumes
          - name: shared-memory  # Ray's object store takes 30 % of the pod's memory; replicated actors use the rest.
            emptyDir: {medium: Memory, sizeLimit: 6Gi}
          #storage - {name: storage, persistentVolumeClaim: {claimName: rayrdma-storage}}
  workerGroupSpecs:
    - groupName: workers
      replicas: 2
      minReplicas: 2
      maxReplicas: 10
      rayStartParams: {}
      template:
        spec:
          affinity:  # Require one worker per host. Otherwise a single host failure could destroy two log copies.
            podAntiAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector:
                    matchLabels: {ray.io/cluster: rayrdma, ray.io/node-type: worker}
              preferredDuringSchedulingIgnoredDuringExecution: *own-host
          #storage securityContext: {fsGroup: 100}
          containers: *containers
          volumes: *volumes
---
apiVersion: policy/v1
kind: PodDisruptionBudget  # A drain evicts one pod at a time. With more workers, raise this to their number.
metadata:
  name: rayrdma
spec:
  minAvailable: 2
  selector:
    matchLabels: {ray.io/cluster: rayrdma}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rayrdma-redis
spec:
  strategy: {type: Recreate}  # Two Redis pods must never share the disk.
  selector:
    matchLabels: {app: rayrdma-redis}
  template:
    metadata:
      labels: {app: rayrdma-redis}
    spec:
      affinity:  # Only preferred: with three hosts, a hard rule could leave the head pod unschedulable.
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {ray.io/cluster: rayrdma, ray.io/node-type: head}
      containers:
        - name: redis
          image: redis:7.2
          args: [--dir, /data, --appendonly, "yes", --appendfsync, always]  # Acknowledged writes survive a restart.
          readinessProbe:
            tcpSocket: {port: 6379}
          resources:
            limits: {cpu: 500m, memory: 1Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: rayrdma-redis}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: rayrdma-redis
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 4Gi}
---
apiVersion: v1
kind: Service
metadata:
  name: rayrdma-redis
spec:
  selector: {app: rayrdma-redis}
  ports:
    - {port: 6379}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy  # This Redis has no password, so only this Ray cluster's pods may reach it.
metadata:
  name: rayrdma-redis
spec:
  podSelector:
    matchLabels: {app: rayrdma-redis}
  ingress:
    - from:
        - podSelector:
            matchLabels: {ray.io/cluster: rayrdma}
