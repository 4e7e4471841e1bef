"""Each lettered rule of the framework is defined once, and every rule that its code cites is defined.

The laboratory's invariants are named per protocol, and always reported with it.
"""

import re
from collections import Counter
from pathlib import Path

ROOT = Path(__file__).parents[1]
PACKAGES = "rayrdma/framework", "rayrdma/transports/blobs"
SOURCE = "\n".join(file.read_text("utf-8") for package in PACKAGES for file in (ROOT / package).rglob("*.py"))
DEFINITIONS = Counter(re.findall(r"(?m)^    ([A-Z]\d(?=  )|[A-Z]\d\d(?= [^=]))", SOURCE))


def test_no_rule_is_defined_twice():
    assert {"E1", "K12", "L10"} <= DEFINITIONS.keys()
    assert [rule for rule, count in DEFINITIONS.items() if count > 1] == []


def test_every_cited_rule_is_defined():
    cited = set(re.findall(r"\b[A-Z][1-9]\d?\b", SOURCE))
    papers = {"P18", "P19"}
    assert cited - papers - DEFINITIONS.keys() == set()
