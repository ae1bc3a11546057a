"""Crashes during a vote."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.slow
def test_peers_agree_on_a_vote_during_which_one_was_killed(root: Path) -> None:
    arguments = ("-m", "tests.extensions.collective.crash", "--only", "share/votes", "--thin", "40")
    result = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, cwd=root)
    assert result.returncode == 0, result.stdout + result.stderr
    assert "votes" in result.stdout
