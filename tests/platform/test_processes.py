"""Process trees can be signalled as a whole and found by an inherited variable."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from peer.platform.process_trees import (
    signal_process_tree,
    start_process_tree,
)
from peer.platform.processes import (
    KILL,
    find_processes_by_variable,
    is_process_running,
    uses_terminal,
)
from peer.platform.programs import find_program
from peer.platform.shell import build_shell_command


def test_killing_a_process_tree_also_kills_its_descendants(tmp_path: Path) -> None:
    with start_process_tree(
        build_shell_command("sleep 600 & echo $!; wait"),
        env={**os.environ, "TREE": str(tmp_path)},
        stdout=subprocess.PIPE,
    ) as shell:
        assert shell.stdout is not None
        try:
            descendant = int(shell.stdout.readline())
            assert is_process_running(descendant)
            assert shell.pid in find_processes_by_variable("TREE", str(tmp_path))
            assert find_processes_by_variable("TREE", str(tmp_path)[:-1]) == []
        finally:
            signal_process_tree(shell, KILL)
        # The pipe closes only when the descendant, which inherited it, has exited too.
        assert shell.stdout.read() == b""
    assert not is_process_running(shell.pid)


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
    with subprocess.Popen(["cat"], stdin=follower, stdout=output) as process:
        result = uses_terminal(process.pid)
        process.kill()
    os.close(leader)
    os.close(follower)
    assert result is not is_redirected
