"""This software's own secrets do not leave through tasks or their logs."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.tasks.worker.attempt import open_task_log
from peer.home.clock import SystemClock, SystemEntropy
from peer.home.secrets import find_secret
from peer.home.storage import open_home_in
from peer.interfaces.web.auth import issue_login_token
from soma_protocol.errors import SecretError
from tests.support.peer_cli import PeerCli, make_network

AGENT = {"PEER_AGENT": "core", "PEER_PROGRAM": "claude"}


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.mark.costly
def test_generated_secrets_are_recognised_and_masked_in_logs(cli: PeerCli) -> None:
    home = open_home_in(str(cli.get_peer_dir("core")))
    secrets = [issue_login_token(home, SystemClock(), SystemEntropy())]
    home.close()
    secrets.append(cli("member", "invite", "guest", "--json").json["code"])
    secrets += [path.read_text() for path in cli.home.glob("*/*/key")]
    with open_task_log(str(cli.base)) as write_line:
        for secret in secrets:
            assert find_secret(secret)
            write_line(secret)
    assert "soma_" not in (cli.base / "log").read_text()


@pytest.mark.costly
def test_agent_cannot_put_a_secret_into_a_task(cli: PeerCli) -> None:
    """SECRET-2."""
    code = cli("member", "invite", "guest", "--json").json["code"]
    for text in (next(cli.home.glob("stewards/*/key")).read_text(), code[-50:]):
        result = cli("do", f"It says {text}", env=AGENT, code=SecretError.exit_code)
        assert "token of a peer network" in result.stderr


@pytest.mark.posix
@pytest.mark.parametrize(
    "arguments", ["text --attach link/home.db", "text --repo link", "--plan link/key"]
)
def test_submission_does_not_open_the_home_for_an_agent(cli: PeerCli, arguments: str) -> None:
    """AGENT-21."""
    (cli.base / "link").symlink_to(cli.get_peer_dir("core"))
    assert "private home" in cli("do", *arguments.split(), env=AGENT, code=6).stderr
