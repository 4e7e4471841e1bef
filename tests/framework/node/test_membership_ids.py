"""A process id that has moved to another node says nothing about the processes on this one."""

from rayrdma.framework.node.membership import Membership


def test_an_id_of_another_node_has_neither_a_pid_nor_a_mutex(tmp_path):
    Membership(tmp_path).assign_ids((0, 16))
    Membership(tmp_path).register(8)
    assert Membership(tmp_path).mutex(8) is not None
    Membership(tmp_path).assign_ids((0, 5))
    assert (Membership(tmp_path).pid(8), Membership(tmp_path).mutex(8)) == (None, None)
