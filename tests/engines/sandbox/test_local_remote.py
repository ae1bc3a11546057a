"""A shared folder in a local git repository is hidden from the sandbox."""

from __future__ import annotations

import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from peer.engines.sandbox.policy import open_sandbox
from peer.home.git_remote.access import check_move_destination
from peer.home.local_peer import open_peer
from peer.home.storage.paths import select_identity
from soma_protocol.errors import UsageError
from tests.support.git_team import INIT_OPTIONS, make_machine


@pytest.mark.integration
@pytest.mark.posix
def test_task_can_neither_read_nor_provide_a_local_repository(tmp_path: Path) -> None:
    """GIT-5."""
    path = tmp_path.resolve() / "tools" / "team.git"
    subprocess.run(["git", "init", "-q", "--bare", path], check=True)
    kay = make_machine(tmp_path / "kay")
    kay("init", path.with_suffix("").as_uri(), *INIT_OPTIONS)
    kay("config", "set", "work.read", str(path.parent))
    peer = open_peer(*select_identity(str(kay.home), "peers", "kay", None))
    with closing(peer.home), open_sandbox(peer, "git-move", str(tmp_path / "task")) as sandbox:
        assert str(path) in sandbox.hidden
        subprocess.run(["git", "init", "-q", "--bare", sandbox.scratch], check=True)
        with pytest.raises(UsageError):
            check_move_destination(Path(sandbox.scratch).as_uri(), peer.identity, str(kay.home))
