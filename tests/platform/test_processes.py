"""The standard streams of another process are recognised as a terminal."""

from __future__ import annotations

import os
import subprocess

import pytest

from peer.platform.processes import (
    uses_terminal,
)
from peer.platform.programs import find_program
from tests.support.processes import ChildProcess

pytestmark = pytest.mark.integration


@pytest.mark.posix
@pytest.mark.parametrize("has_proc", [True, False])
@pytest.mark.parametrize("is_redirected", [True, False])
def test_process_uses_a_terminal_only_if_its_output_is_not_redirected(
    monkeypatch: pytest.MonkeyPatch, has_proc: bool, is_redirected: bool
) -> None:
    def refuse_link(path: str) -> str:
        raise FileNotFoundError(path)

    if not has_proc:
        if find_program("lsof") is None:
            pytest.skip("needs lsof")
        monkeypatch.setattr(os, "readlink", refuse_link)
    leader, follower = os.openpty()
    output = subprocess.DEVNULL if is_redirected else follower
    with ChildProcess(["cat"], stdin=follower, stdout=output) as process:
        result = uses_terminal(process.pid)
    os.close(leader)
    os.close(follower)
    assert result is not is_redirected
