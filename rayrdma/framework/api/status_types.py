"""The types that `Handle.status` and `Joined.status` return."""

from rayrdma.framework.spec.status import MailStatus, PoolStatus, ReplicaStatus, Status, TaskStatus

__all__ = ["MailStatus", "PoolStatus", "ReplicaStatus", "Status", "TaskStatus"]
