"""Temporary directories do not outlive a killed process for good."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from peer.platform.temporary import open_temporary_directory

pytestmark = pytest.mark.integration

ABANDON = """
import os, sys
from peer.platform.temporary import open_temporary_directory
with open_temporary_directory("peer-git-", sys.argv[1]) as path:
    os.mkdir(os.path.join(path, "objects"))
    os._exit(0)
"""


def test_new_directory_deletes_only_those_of_ended_processes(tmp_path: Path) -> None:
    parent = tmp_path / "temporary"
    unrelated = parent / "peer-git-unrelated"
    unrelated.mkdir(parents=True)
    subprocess.run([sys.executable, "-c", ABANDON, parent], check=True)
    with open_temporary_directory("peer-box-", str(parent)) as in_use:
        assert len(list(parent.glob("*/objects"))) == 1
        for path in parent.iterdir():
            os.utime(path, (10**9, 10**9))
        with open_temporary_directory("peer-box-", str(parent)):
            assert os.path.isdir(in_use)
    assert list(parent.iterdir()) == [unrelated]
