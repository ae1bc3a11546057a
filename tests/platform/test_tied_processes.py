"""A tied process tree ends with the process that has started it."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support.processes import ChildProcess

# The child inherits stdout, so the pipe ends only when both processes have.
PARENT = """
import subprocess, time
from peer.platform.process_trees import tie_process_tree
child = subprocess.Popen(["sh", "-c", "sleep 90; echo survived"], start_new_session=True)
with tie_process_tree(child.pid):
    print("tied", flush=True)
    time.sleep(90)
"""


@pytest.mark.posix
@pytest.mark.integration
def test_tree_ends_when_its_parent_is_killed() -> None:
    """RESUME-2."""
    with ChildProcess([sys.executable, "-c", PARENT], stdout=subprocess.PIPE) as parent:
        assert parent.stdout is not None
        assert parent.stdout.readline() == b"tied\n"
        parent.kill()
        assert parent.stdout.read() == b""
