# Ray on three machines, by KubeRay 1.5.1 or later, and the Redis that lets it outlive its head:
#   kubectl apply -f clusters/manifests/raycluster.yaml
# For objects that outlive this Ray too, remove each "#storage " below, and have a ReadWriteMany claim of that name.
# With a bucket, as in s3://bucket/folder, the variable is enough.
apiVersion: ray.io/v1
kind: RayCluster
metadata:
  name: rayrdma
spec:
  rayVersion: 2.60.0
  authOptions: {mode: token}  # From Ray 2.61 no head starts without one. KubeRay keeps it in the secret "rayrdma".
  gcsFaultToleranceOptions:  # Without this, the loss of the head ends every object that has no storage.
    redisAddress: rayrdma-redis:6379  # For a Redis of your own, add redisPassword and drop the rest of this file.
  headGroupSpec:
    rayStartParams: {}
    template: &machine
      spec:
        affinity:  # Each pod is on a machine of its own, or waits for one. Else one loss could take two memories.
          podAntiAffinity:
            requiredDuringSchedulingIgnoredDuringExecution:
              - topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {ray.io/cluster: rayrdma}
        #storage securityContext: {fsGroup: 100}  # the group of the image's user
        containers:
          - name: ray
            image: rayproject/ray:2.60.0-py311
            env:
              - {name: RAY_core_worker_internal_heartbeat_ms, value: "50"}  # Calls wait shorter for a dead process.
              #storage - {name: RAYRDMA_STORAGE_PATH, value: /storage}
            #storage lifecycle:  # Stored objects run again, with their timers, as soon as Ray has its machines.
            #storage   postStart:
            #storage     exec:
            #storage       command: [sh, -c, "(for _ in `seq 30`; do rayrdma resume --machines 3 && break; sleep 10; done) >/tmp/resume.log 2>&1 &"]
            resources:
              limits: {cpu: "2", memory: 8Gi}
            volumeMounts:
              - {name: shared-memory, mountPath: /dev/shm}
              #storage - {name: storage, mountPath: /storage}
        volumes:
          - name: shared-memory  # Ray takes 30 % of the memory for its own objects; the rest is for replicated ones.
            emptyDir: {medium: Memory, sizeLimit: 4Gi}
          #storage - {name: storage, persistentVolumeClaim: {claimName: rayrdma-storage}}
  workerGroupSpecs:
    - groupName: workers
      replicas: 2
      rayStartParams: {}
      template: *machine
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rayrdma-redis
spec:
  strategy: {type: Recreate}  # Two of them must not share the disk.
  selector:
    matchLabels: {app: rayrdma-redis}
  template:
    metadata:
      labels: {app: rayrdma-redis}
    spec:
      affinity:  # If it were required, the head could find no machine among three.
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
          args: [--dir, /data, --appendonly, "yes", --appendfsync, always]  # It has all that it confirmed after a restart.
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
kind: NetworkPolicy  # This Redis has no password, so only the pods of this Ray may reach it.
metadata:
  name: rayrdma-redis
spec:
  podSelector:
    matchLabels: {app: rayrdma-redis}
  ingress:
    - from:
        - podSelector:
            matchLabels: {ray.io/cluster: rayrdma}
