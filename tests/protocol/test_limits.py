"""The limits in SPEC.md and its chapters match the `limits` module."""

from __future__ import annotations

import re
from pathlib import Path

from soma_protocol import limits
from tests.support.specification import read_specification


def test_limits_listed_in_the_specification_match_the_constants_in_the_code(root: Path) -> None:
    text = read_specification(root)
    rows = re.findall(r"\| `(\w+)` \| (\d+) (?=\|)", text)
    documented = [(name, int(value)) for name, value in rows]
    implemented = {name: value for name, value in vars(limits).items() if isinstance(value, int)}
    assert sorted(documented) == sorted(implemented.items())
