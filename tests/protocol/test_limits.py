"""The limits in SPEC.md and its chapters match the `limits` modules."""

from __future__ import annotations

import re
import runpy
from pathlib import Path

from soma_protocol import limits
from tests.support.specification import read_specification


def test_limits_listed_in_the_specification_match_the_constants_in_the_code(root: Path) -> None:
    text = read_specification(root)
    rows = re.findall(r"\| `(\w+)` \| (\d+) (?=\|)", text)
    documented = [(name, int(value)) for name, value in rows]
    constants = dict(vars(limits))
    for file in root.glob("peer/extensions/*/wire/limits.py"):
        constants |= runpy.run_path(str(file))
    implemented = {name: value for name, value in constants.items() if isinstance(value, int)}
    assert set(implemented.items()) <= set(documented)
    chapters = root.glob("tests/requirements/extensions/*.md")
    if all((root / "peer/extensions" / chapter.stem).is_dir() for chapter in chapters):
        assert sorted(documented) == sorted(implemented.items())
