"""The shop's own tests pass outside the checkout."""

import sys

from tests.commands import succeed
from tests.shop.releases import Release


def test_the_shops_tests_pass_on_a_simulated_cluster(tmp_path):
    succeed(sys.executable, "-m", "pytest", "-W", "error", cwd=Release().write(tmp_path))
