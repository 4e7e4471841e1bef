"""Values keep their meaning between a proxy and a caller of another release."""

import collections
import enum

import numpy as np
import pytest
import ray

import rayrdma
from tests.framework.directory import orders as release

pytestmark = [pytest.mark.slow, pytest.mark.live]


@pytest.mark.parametrize("cls", [release.Orders, release.AsyncOrders])
def test_members_and_fields_are_matched_by_name(on_ray, monkeypatch, cls):
    orders = rayrdma.replicated(cls).options(name="orders").remote()
    try:
        proxy = ray.get_actor("orders")
        monkeypatch.setattr(release, "Status", enum.Enum("Status", "NEW PAID SHIPPED", module=release.__name__))
        monkeypatch.setattr(release, "Line", collections.namedtuple("Line", "count price", module=release.__name__))
        line = release.Line(count=2, price=5)
        for values in [], [7]:
            arguments = {"line": line, "references": [*map(ray.put, values)]}
            expected = ["SHIPPED", 5, values, release.Status.SHIPPED, line]
            assert [*ray.get(proxy.describe.remote(release.Status.SHIPPED, **arguments))] == expected
        assert ray.get(proxy.describe.options(num_returns=5).remote(release.Status.SHIPPED, **arguments)) == expected
        assert ray.get(proxy.echo.remote(line)) == line
        assert ray.get(proxy.echo.remote(np.ones(1 << 18))).sum() == 1 << 18
        with pytest.raises(AttributeError, match=r"has no member PAID; .* use rayrdma\.get_actor"):
            ray.get(proxy.echo.remote(release.Status.PAID))
    finally:
        orders.stop(delete=True)
