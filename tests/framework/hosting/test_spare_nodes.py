"""A spare node gets an actor's environment in advance, if Ray has to install one."""

from unittest.mock import Mock

import pytest

from rayrdma.framework.hosting import spare_nodes

NODE = "ab" * 28


@pytest.mark.parametrize(
    ("runtime_env", "tasks"),
    [({"pip": ["x"]}, 1), ({"py_executable": "uv run --frozen"}, 1), ({"env_vars": {"A": "b"}}, 0)],
)
def test_it_is_prepared_once(runtime_env, tasks, monkeypatch):
    ray = Mock()
    ray.get_runtime_context.return_value.runtime_env = runtime_env
    monkeypatch.setattr(spare_nodes, "ray", ray)
    nodes = spare_nodes.SpareNodes()
    for _ in range(2):
        nodes.prepare_one(Mock(spare_nodes=lambda: iter([NODE])))
    assert [call.kwargs["scheduling_strategy"].node_id for call in ray.remote.call_args_list] == [NODE] * tasks
