"""The test servers' faults and counters work with plain git, so other tests can rely on them."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.repositories import run_git
from tests.support.servers.git_servers import HttpsGitServer, SshGitServer

pytestmark = pytest.mark.integration

TryGit = Callable[..., bool]


@pytest.fixture
def try_git(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> TryGit:
    """Return a function that tells whether git succeeds in a repository with one large commit."""
    monkeypatch.setenv("GIT_TERMINAL_PROMPT", "0")
    run_git(tmp_path, "init", "-q")
    (tmp_path / "large").write_bytes(os.urandom(1_100_000))  # This needs a chunked request.
    run_git(tmp_path, "add", "large")
    run_git(tmp_path, "commit", "-qm", "start")
    return lambda *arguments: subprocess.run(["git", *arguments], cwd=tmp_path).returncode == 0


def test_https_server_drops_and_counts_pushes(
    https_server: HttpsGitServer, try_git: TryGit
) -> None:
    url = https_server.create_repository()
    ports: list[int] = []
    https_server.on_push = ports.append
    https_server.push_requests_to_drop = 1
    https_server.push_replies_to_drop = 1
    assert [try_git("push", url, f"HEAD:refs/x/{name}") for name in "abc"] == [False, False, True]
    assert https_server.run_git("for-each-ref", "--format=%(refname)") == b"refs/x/b\nrefs/x/c\n"
    assert try_git("clone", "--mirror", url, "copy")
    traffic = https_server.reset_traffic()
    assert (traffic.fetches, traffic.attempted_pushes, traffic.successful_pushes) == (1, 3, 2)
    assert traffic.bytes_up > traffic.bytes_down > 1_100_000
    assert len(ports) == 3


def test_https_server_refuses_requests(https_server: HttpsGitServer, try_git: TryGit) -> None:
    url = https_server.create_repository()
    for switch in ("is_down", "is_rate_limited", "refuse_pushes"):
        setattr(https_server, switch, True)
        assert not try_git("push", url, "HEAD:refs/x/a")
        assert try_git("ls-remote", url) == (switch == "refuse_pushes")
        setattr(https_server, switch, False)
    https_server.credentials_file.unlink()
    assert not try_git("ls-remote", url)
    https_server.allow_anonymous_read = True
    assert try_git("ls-remote", url)
    assert not try_git("push", url, "HEAD:refs/x/a")


def test_ssh_server_accepts_only_its_key(ssh_server: SshGitServer, try_git: TryGit) -> None:
    url = ssh_server.create_repository()
    assert try_git("push", url, "HEAD:refs/x/a")
    assert try_git("fetch", f"githost:{ssh_server.get_path()}", "refs/x/a")
    ssh_server.authorized_keys.unlink()
    assert not try_git("ls-remote", url)
