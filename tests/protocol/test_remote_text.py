"""Text from another peer cannot be formatted into a local message."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from soma_protocol import remote_text
from soma_protocol.remote_text import RemoteText

MISUSES = (
    'f"refused: {text}"',
    '"refused: %s" % text',
    '"refused: {}".format(text)',
    '"refused: " + text',
    '" ".join(["refused:", text])',
    "local: str = text",
)


@pytest.mark.integration
def test_type_checker_rejects_each_way_of_formatting(tmp_path: Path) -> None:
    pytest.importorskip("mypy")  # The Windows lab has no development tools.
    header = ["from remote_text import RemoteText", 'text = RemoteText("a", "eve@lab")']
    lines = [*header, 'f"allowed: {text.reveal()}"', *MISUSES]
    (tmp_path / "remote_text.py").write_bytes(Path(remote_text.__file__).read_bytes())
    (tmp_path / "sample.py").write_text("\n".join(lines), encoding="utf-8")
    command = [sys.executable, "-m", "mypy", "--no-site-packages", "sample.py"]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    numbers = map(int, re.findall(r"^sample\.py:(\d+): error", output.stdout, flags=re.MULTILINE))
    assert {lines[number - 1] for number in numbers} == set(MISUSES)


def test_conversions_give_only_a_placeholder() -> None:
    text: Any = RemoteText("PLANTED", "eve@lab")
    assert "PLANTED" not in f"{text} {text!r} {text!s} {[text]}"
    with pytest.raises(TypeError):
        "refused: " + text
    assert text.reveal() == "PLANTED"
