"""`peer do` at a terminal asks for the approval that its baseline needs."""

from __future__ import annotations

import pytest

from tests.support.governance.steward_cli import run_in_terminal
from tests.support.peer_cli import PeerCli
from tests.support.repositories import run_git

pytestmark = [pytest.mark.integration, pytest.mark.posix]


def test_hosts_are_approved_only_by_an_explicit_yes(account: PeerCli) -> None:
    repo = account.base / "project"
    repo.mkdir()
    (repo / ".peer.toml").write_text('check = "true"\nhosts = ["example.org"]\n')
    run_git(repo, "init", "-q")
    run_git(repo, "add", ".")
    run_git(repo, "commit", "-qm", "start")
    account("config", "set", "engines.idle", "sh -c 'sleep 60'", "--as", "core")
    command = ("do", "--as", "core", "--engine", "idle", "--repo", str(repo), "--key", "a", "work")
    for answer, expected_code in (("", 6), ("y", 0)):
        exit_code, screen = run_in_terminal(account, command, [("[y/N]", answer)])
        requests = account("approve", "--all", "--json", "--as", "core").json
        [request] = [each for each in requests if each["kind"] == "hosts"]
        assert (exit_code, request["state"] == "approved") == (expected_code, bool(answer)), screen
        assert "may sleep" not in screen
