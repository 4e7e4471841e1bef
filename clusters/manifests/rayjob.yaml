# A job on the machines of raycluster.yaml, which stay, and so do the objects on them:
#   kubectl create -f clusters/manifests/rayjob.yaml
# Kubernetes brings no files along: the image in raycluster.yaml has to have this package, as the one that Dockerfile makes,
# and your own code. docs/operations/deploy.md says how to submit a job without such an image.
apiVersion: ray.io/v1
kind: RayJob
metadata:
  generateName: rayrdma-
spec:
  clusterSelector:
    ray.io/cluster: rayrdma
  entrypoint: python -m rayrdma run protected-memory-paxos --engine ray
