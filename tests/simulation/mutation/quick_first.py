"""A pytest plugin that runs the quick tests first, because a trial may have no time for all."""


def pytest_collection_modifyitems(items):
    items.sort(key=lambda item: bool(item.get_closest_marker("slow") or item.get_closest_marker("sampled")))
