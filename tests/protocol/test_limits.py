"""The limits in SPEC.md match the `limits` module."""

from __future__ import annotations

import re
from pathlib import Path

from soma_protocol import limits


def test_limits_listed_in_the_specification_match_the_constants_in_the_code(root: Path) -> None:
    text = (root / "SPEC.md").read_text(encoding="utf-8")
    rows = re.findall(r"\| `(\w+)` \| (\d+) (?=\|)", text)
    documented = {name: int(value) for name, value in rows}
    implemented = {name: value for name, value in vars(limits).items() if isinstance(value, int)}
    assert documented == implemented
