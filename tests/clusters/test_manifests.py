"""What `clusters/manifests/` says to Ray, Kubernetes and Slurm fits together, and fits this package."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tomllib
from pathlib import Path
from typing import Any

import pytest
import yaml

ROOT = Path(__file__).parents[2]
MANIFESTS = ROOT / "clusters" / "manifests"
RAY = re.search(r"^ray==(\S+)", (ROOT / "requirements.lock").read_text(), re.MULTILINE)[1]  # type: ignore[index]


def read(name: str) -> Any:
    """The first document in a file."""
    return next(yaml.safe_load_all((MANIFESTS / name).read_text()))


def test_a_job_brings_the_package_and_all_that_it_needs_but_ray() -> None:
    needed = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    besides = [requirement for requirement in needed if not requirement.startswith("ray>")]
    assert len(besides) == len(needed) - 1
    assert read("runtime_env.yaml")["pip"] == besides


def test_kuberay_makes_three_machines_with_shared_memory_that_are_apart() -> None:
    cluster = read("raycluster.yaml")
    spec = cluster["spec"]
    (workers,) = spec["workerGroupSpecs"]
    assert 1 + workers["replicas"] == 3
    assert spec["rayVersion"] == RAY
    for group in (spec["headGroupSpec"], workers):
        pod = group["template"]["spec"]
        (ray,) = pod["containers"]
        assert ray["image"].startswith(f"rayproject/ray:{RAY}-")
        assert f"\nFROM {ray['image']}\n" in (MANIFESTS / "Dockerfile").read_text()
        assert {"name": "RAY_core_worker_internal_heartbeat_ms", "value": "50"} in ray["env"]
        (mounted,) = (mount["name"] for mount in ray["volumeMounts"] if mount["mountPath"] == "/dev/shm")
        (volume,) = (volume for volume in pod["volumes"] if volume["name"] == mounted)
        assert volume["emptyDir"]["medium"] == "Memory"
        (preferred,) = pod["affinity"]["podAntiAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"]
        assert preferred["podAffinityTerm"]["topologyKey"] == "kubernetes.io/hostname"
        assert preferred["podAffinityTerm"]["labelSelector"]["matchLabels"] == {"ray.io/cluster": "rayrdma"}


def test_a_new_head_fits_on_a_host_of_a_worker_but_a_second_worker_does_not() -> None:
    spec = read("raycluster.yaml")["spec"]
    head, worker = (
        group["template"]["spec"]["affinity"]["podAntiAffinity"].get("requiredDuringSchedulingIgnoredDuringExecution")
        for group in (spec["headGroupSpec"], *spec["workerGroupSpecs"])
    )
    assert head is None
    assert worker[0]["labelSelector"]["matchLabels"] == {"ray.io/cluster": "rayrdma", "ray.io/node-type": "worker"}


def test_a_drain_evicts_one_pod_at_a_time() -> None:
    parts = {part["kind"]: part["spec"] for part in yaml.safe_load_all((MANIFESTS / "raycluster.yaml").read_text())}
    replicas = parts["RayCluster"]["workerGroupSpecs"][0]["replicas"]
    selector = {"matchLabels": {"ray.io/cluster": "rayrdma"}}
    assert parts["PodDisruptionBudget"] == {"minAvailable": replicas, "selector": selector}


def test_every_pod_of_the_rdma_cluster_has_a_device_and_may_lock_memory() -> None:
    spec = read("raycluster-rdma.yaml")["spec"]
    assert spec["rayVersion"] == RAY
    for group in (spec["headGroupSpec"], *spec["workerGroupSpecs"]):
        (ray,) = group["template"]["spec"]["containers"]
        assert ray["securityContext"] == {"runAsUser": 0, "capabilities": {"add": ["IPC_LOCK"]}}
        assert any(resource.startswith("rdma/") for resource in ray["resources"]["limits"])


@pytest.mark.skipif(not shutil.which("promtool"), reason="needs Prometheus's promtool")
@pytest.mark.slow
def test_the_alert_rules_fire_when_they_should() -> None:
    done = subprocess.run(["promtool", "test", "rules", ROOT / "tests/clusters/alerts_test.yaml"], capture_output=True)
    assert done.returncode == 0, (done.stdout + done.stderr).decode()


def test_a_job_of_kuberay_finds_these_machines() -> None:
    selected = read("rayjob.yaml")["spec"]["clusterSelector"]
    assert selected == {"ray.io/cluster": read("raycluster.yaml")["metadata"]["name"]}


def test_the_head_has_a_token_and_a_redis_that_keeps_what_it_is_told() -> None:
    parts = {part["kind"]: part for part in yaml.safe_load_all((MANIFESTS / "raycluster.yaml").read_text())}
    cluster, service, pod = parts["RayCluster"], parts["Service"], parts["Deployment"]["spec"]["template"]
    assert cluster["spec"]["authOptions"] == {"mode": "token"}
    address = f"{service['metadata']['name']}:{service['spec']['ports'][0]['port']}"
    assert cluster["spec"]["gcsFaultToleranceOptions"] == {"redisAddress": address}
    policy = parts["NetworkPolicy"]["spec"]
    assert service["spec"]["selector"] == policy["podSelector"]["matchLabels"] == pod["metadata"]["labels"]
    assert policy["ingress"] == [
        {"from": [{"podSelector": {"matchLabels": read("rayjob.yaml")["spec"]["clusterSelector"]}}]}
    ]
    (redis,) = pod["spec"]["containers"]
    options = dict(zip(redis["args"][::2], redis["args"][1::2], strict=True))
    assert options["--appendonly"] == "yes"
    assert claim_at(pod["spec"], options["--dir"]) == parts["PersistentVolumeClaim"]["metadata"]["name"]


def test_the_lines_for_a_storage_give_every_machine_the_same_one() -> None:
    spec = next(yaml.safe_load_all((MANIFESTS / "raycluster.yaml").read_text().replace("#storage ", "")))["spec"]
    for group in (spec["headGroupSpec"], *spec["workerGroupSpecs"]):
        pod = group["template"]["spec"]
        variables = {variable["name"]: variable["value"] for variable in pod["containers"][0]["env"]}
        assert claim_at(pod, variables["RAYRDMA_STORAGE_PATH"]) == "rayrdma-storage"
        machines = 1 + spec["workerGroupSpecs"][0]["replicas"]
        *_, script = pod["containers"][0]["lifecycle"]["postStart"]["exec"]["command"]
        assert f"rayrdma resume --machines {machines} " in script


def claim_at(pod: Any, path: str) -> str:
    (name,) = (mount["name"] for mount in pod["containers"][0]["volumeMounts"] if mount["mountPath"] == path)
    (volume,) = (volume for volume in pod["volumes"] if volume["name"] == name)
    return str(volume["persistentVolumeClaim"]["claimName"])


def test_an_image_is_made_of_all_that_the_package_is_built_from() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    linked = {path.resolve().name for path in (ROOT / "rayrdma").iterdir() if path.is_symlink()}
    taken = set(re.findall(r"^!(.*)", (ROOT / ".dockerignore").read_text(), re.MULTILINE))
    assert {"pyproject.toml", "setup.py", project["readme"], project["name"], *linked} <= taken


def test_an_image_can_run_the_laboratory() -> None:
    assert re.search(r"^RUN pip install .*rayrdma\[lab\]", (MANIFESTS / "Dockerfile").read_text(), re.MULTILINE)


SLURM = {
    "srun": """[ "$1" = getent ] && HERE=$THERE exec "$@"
printf '%s\\n' "$RAY_AUTH_MODE $RAY_AUTH_TOKEN" "$RAY_core_worker_internal_heartbeat_ms" "$@"
[ "$FAILS" ] && exit 0
while [ "$1" != -- ]; do shift; done; shift; exec "$@"
""",
    "python": 'echo "ran $# $1 on $RAY_ADDRESS"; exit 3',
    "getent": '[ "$*" = "ahosts n7" ] && for address in $HERE; do echo "$address STREAM n7"; done',
    "hostname": 'echo "$OWN "',
}
"""Stand-ins: the first machine's name has the addresses HERE on itself and THERE on the others, and it has OWN."""


def sbatch(folder: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    for name, script in SLURM.items():
        (folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / name).chmod(0o755)
    of_slurm = {"SLURMD_NODENAME": "n7", "SLURM_JOB_NUM_NODES": "3", "SLURM_CPUS_PER_TASK": "4"}
    return subprocess.run(
        ["bash", MANIFESTS / "slurm.sh", "python", "my job.py"],
        env={"PATH": f"{folder}:{os.environ['PATH']}", "HOME": str(folder), **of_slurm, **variables},
        capture_output=True,
        text=True,
    )


@pytest.mark.parametrize(
    ("here", "there", "own", "head"),
    [
        ("10.0.0.7", "10.1.0.7", "172.17.0.1", "10.0.0.7"),
        ("127.0.1.1", "127.0.1.1 10.0.0.7", "172.17.0.1 10.0.0.7", "10.0.0.7"),
        ("127.0.1.1", "", "169.254.0.1 10.0.0.7", "10.0.0.7"),
        ("::1 fe80::7 fd00::7", "", "", "[fd00::7]"),
    ],
)
def test_slurm_starts_ray_on_each_machine_and_the_command_once(
    tmp_path: Path, here: str, there: str, own: str, head: str
) -> None:
    done = sbatch(tmp_path, HERE=here, THERE=there, OWN=own)
    ray = ["ray", "symmetric-run", "--address", f"{head}:6379", "--min-nodes", "3", "--num-cpus", "4"]
    assert (done.returncode, done.stderr) == (3, "")
    _, *told = done.stdout.splitlines()
    assert told[: told.index("--")] == ["50", "--export=ALL", "--cpus-per-task=4", *ray]
    assert told[-1] == f"ran 1 my job.py on {head}:6379"


def test_a_job_of_slurm_requests_all_memory_of_its_nodes() -> None:
    directives, _, _ = (MANIFESTS / "slurm.sh").read_text().partition("\n\n")  # sbatch stops at the first command
    assert "#SBATCH --mem=0" in directives.splitlines()


def test_a_job_of_slurm_fails_if_ray_did_not_start(tmp_path: Path) -> None:
    done = sbatch(tmp_path, HERE="10.0.0.7", FAILS="and symmetric-run ends with 0")
    assert done.returncode == 69
    assert done.stderr == "Ray did not start on n7, so python was not run; the lines above say why\n"


def test_slurm_starts_nothing_on_a_machine_that_nobody_reaches(tmp_path: Path) -> None:
    done = sbatch(tmp_path, HERE="127.0.1.1")
    assert (done.returncode, done.stdout) == (69, "")
    assert done.stderr == "n7 has no address that other machines can reach; give it one, in DNS or /etc/hosts\n"


def test_a_ray_on_slurm_has_the_users_token_or_a_new_one(tmp_path: Path) -> None:
    def mode_and_token(**variables: str) -> str:
        return sbatch(tmp_path, HERE="10.0.0.7", **variables).stdout.splitlines()[0]

    assert re.fullmatch("token [0-9a-f]{64}", mode_and_token())
    assert mode_and_token() != mode_and_token()
    (tmp_path / ".ray").mkdir()
    (tmp_path / ".ray" / "auth_token").write_text("mine\n")
    assert mode_and_token() == "token mine"
    assert mode_and_token(RAY_AUTH_TOKEN="given") == "token given"
    assert mode_and_token(RAY_AUTH_TOKEN_PATH="/given") == "token "
    assert mode_and_token(RAY_AUTH_MODE="disabled") == "disabled "
