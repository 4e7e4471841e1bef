"""A process has the memory and the processors that its control groups leave it, not those of its host."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from rayrdma.system import cgroups
from rayrdma.system.capacity import bytes_available, processors
from rayrdma.system.ray_support.memory_monitor import free_ram_bytes

MB = 1 << 20
Kernel = Callable[[str, str, dict[str, object]], None]
SECOND = "30 25 0:26 {root} HERE rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate"
FIRST = """\
42 36 0:42 / HERE/unified rw - cgroup2 cgroup2 rw
39 36 0:35 {root} HERE/cpuset rw - cgroup cgroup rw,cpuset
37 36 0:33 {root} HERE/cpu,cpuacct rw master:9 - cgroup cgroup rw,cpu,cpuacct
40 36 0:36 {root} HERE/memory rw - cgroup cgroup rw,memory"""


@pytest.fixture
def kernel(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Kernel:
    """Makes the files in which a kernel with 64 processors tells of a process's groups, its mounts, and the limits."""

    def make(groups: str, mounts: str, files: dict[str, object]) -> None:
        mounts = "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n" + mounts.replace("HERE", str(tmp_path))
        for name, text in (files | {"cgroup": groups, "mountinfo": mounts}).items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(f"{text}\n")

    monkeypatch.setattr(cgroups, "PROCESS", tmp_path)
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: range(64))
    return make


def second(group: str, most: object, used: int, cpu: str = "max", high: object = "max") -> dict[str, object]:
    """A group of version 2. Of what it uses, 3 MB are cached files, and 4 MB are in /dev/shm."""
    stat = f"file {7 * MB}\nshmem {4 * MB}\ninactive_file {2 * MB}\nactive_file {MB}"
    files = {"max": most, "high": high, "current": used, "stat": stat}
    return {f"{group}/memory.{name}": text for name, text in files.items()} | {f"{group}/cpu.max": f"{cpu} 100000"}


def first(group: str, most: int, used: int, cpu: int = -1) -> dict[str, object]:
    """The same in version 1, where ``most`` may be the limit of a group above."""
    stat = f"active_file 0\nhierarchical_memory_limit {most}\ntotal_inactive_file {2 * MB}\ntotal_active_file {MB}"
    return {
        f"memory/{group}/memory.usage_in_bytes": used,
        f"memory/{group}/memory.stat": stat,
        f"cpu,cpuacct/{group}/cpu.cfs_quota_us": cpu,
        f"cpu,cpuacct/{group}/cpu.cfs_period_us": 100000,
    }


def member(group: str) -> str:
    return f"4:memory:{group}\n3:cpuset:/\n2:cpu,cpuacct:{group}\n0::/"


@pytest.mark.parametrize(
    ("groups", "mounts", "files", "megabytes", "count"),
    [
        pytest.param("0::/", SECOND.format(root="/"), second(".", 30 * MB, 10 * MB, "150000"), 23, 2, id="container"),
        pytest.param(
            "0::/job/step:0/task",
            SECOND.format(root="/"),
            second("job", 40 * MB, 35 * MB, "400000")
            | second("job/step:0", 30 * MB, 10 * MB, "800000")
            | second("job/step:0/task", "max", 10 * MB),
            8,
            4,
            id="others in the job have taken most of it",
        ),
        pytest.param("0::/a", SECOND.format(root="/"), second("a", "max", 9 * MB, high=20 * MB), 14, 64, id="high"),
        pytest.param("0::/a", SECOND.format(root="/"), second("a", MB, 9 * MB, "1000"), 0, 1, id="beyond its limit"),
        pytest.param(
            member(r"/docker/a\x2db"),
            FIRST.format(root=r"/docker/a\134x2db"),
            first(".", 30 * MB, 10 * MB, 300000),
            23,
            3,
            id="container of version 1",
        ),
        pytest.param(
            member("/job/step"),
            FIRST.format(root="/"),
            first(".", (1 << 63) - 4096, 900 * MB)
            | first("job", 40 * MB, 35 * MB, 400000)
            | first("job/step", 40 * MB, 10 * MB),
            8,
            4,
            id="job of version 1",
        ),
    ],
)
def test_the_tightest_limit_holds(
    kernel: Kernel, groups: str, mounts: str, files: dict[str, object], megabytes: int, count: int
) -> None:
    kernel(groups, mounts, files)
    assert (bytes_available(), free_ram_bytes(), processors()) == (megabytes * MB, megabytes * MB, count)


@pytest.mark.parametrize(("groups", "root"), [("0::/other", "/a"), ("0::/../other", "/"), ("1:name=systemd:/", "/")])
def test_the_limits_of_a_group_that_the_process_is_not_in_do_not_hold(kernel: Kernel, groups: str, root: str) -> None:
    kernel(groups, SECOND.format(root=root), second(".", 30 * MB, 10 * MB, "100000"))
    assert bytes_available() > 30 * MB
    assert processors() == 64


@pytest.mark.parametrize(
    ("variable", "value", "megabytes"),
    [
        ("RAY_memory_monitor_refresh_ms", "250", 150),
        ("RAY_memory_monitor_refresh_ms", "0", 200),
        ("RAY_memory_usage_threshold", "0.9", 100),
        ("RAY_memory_usage_threshold", "0.5", 64),
        ("RAY_memory_usage_threshold", "most", 150),
    ],
)
def test_memory_above_the_threshold_of_rays_monitor_is_not_free(
    kernel: Kernel, monkeypatch: pytest.MonkeyPatch, variable: str, value: str, megabytes: int
) -> None:
    kernel("0::/", SECOND.format(root="/"), second(".", 1000 * MB, 803 * MB))
    monkeypatch.setenv(variable, value)
    assert round(free_ram_bytes() / MB) == megabytes


@pytest.mark.usefixtures("kernel")
def test_without_control_groups_the_host_is_the_limit() -> None:
    assert bytes_available() > 30 * MB
    assert processors() == 64
