"""Thin wrappers around Ray: starting or joining a cluster, its nodes, its head, and its private names."""

from rayrdma.system.platform import require_linux

require_linux()
