# Run a job on the cluster of raycluster.yaml. The cluster and its replicated actors outlive the job:
#   kubectl create -f clusters/manifests/rayjob.yaml
# Kubernetes uploads no files, so the image in raycluster.yaml must contain rayrdma (see Dockerfile) and your own
# code. docs/guides/production.md says how to submit a job without such an image.
apiVersion: ray.io/v1
kind: RayJob
metadata:
  generateName: rayrdma-
spec:
  clusterSelector:
    ray.io/cluster: rayrdma
  entrypoint: python -m rayrdma run protected-memory-paxos --engine ray
