"""An actor asks for nodes only in a cluster that has an autoscaler."""

import pytest
import ray

from rayrdma.system.ray_support import autoscaler


@pytest.mark.versions
@pytest.mark.parametrize(("is_enabled", "expected"), [(b"0", False), (None, False), (b"1", True)])
def test_kuberay_has_an_autoscaler_only_if_one_is_enabled(monkeypatch, is_enabled, expected):
    store = {(ray._raylet.GCS_AUTOSCALER_V2_ENABLED_KEY, ray._raylet.GCS_AUTOSCALER_STATE_NAMESPACE): is_enabled}
    monkeypatch.setenv("RAY_CLOUD_INSTANCE_ID", "the-name-of-a-pod")
    monkeypatch.setattr(autoscaler, "_internal_kv_get", lambda key, namespace=None: store.get((key, namespace)))
    assert autoscaler.has_autoscaler() is expected
