"""An agent cannot read the home, or pass on its keys, codes and tokens."""

from __future__ import annotations

import base64
import json
from pathlib import Path

import pytest

from peer.engines.environment import RECORD_FILE
from peer.home import keys
from peer.home.agent_access import SECRET_FILES, is_closed_in_any_home
from peer.interfaces.installation.network import JOURNAL_FILE
from peer.service.scheduling.service import LOG_FILE, STATUS_FILE
from soma_protocol.errors import SecretError
from tests.support.peer_cli import PeerCli, make_network

AGENT = {"PEER_AGENT": "core", "PEER_PROGRAM": "claude"}


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def assert_refused(cli: PeerCli, *arguments: str) -> None:
    result = cli(*arguments, env=AGENT, code=SecretError.exit_code)
    assert "token of a peer network" in result.stderr


@pytest.mark.costly
@pytest.mark.parametrize("command", ["send scout", "send scout --encrypt", "knowledge add"])
def test_agent_cannot_send_a_secret_with_or_without_its_prefix(cli: PeerCli, command: str) -> None:
    """SECRET-2."""
    key = next(cli.home.glob("stewards/*/key"))
    seed = json.loads(key.read_text())["seed"]
    code = cli("member", "invite", "guest", "--json").json["code"]
    encodings = (keys.load_seed(str(key.parent)).hex(), base64.b64encode(key.read_bytes()).decode())
    for text in (key.read_text(), seed[-43:], seed[-21:], code, code[-54:], code[-50:], *encodings):
        assert_refused(cli, *command.split(), f"It says {text}")


def test_agent_cannot_send_a_key_inside_a_binary_file(cli: PeerCli) -> None:
    """SECRET-2."""
    seed = json.loads(next(cli.home.glob("stewards/*/key")).read_text())["seed"]
    file = cli.base / "dump.bin"
    file.write_bytes(b"\0\xff\xe2" + seed[-43:].encode() + b"\xe9\0")
    assert_refused(cli, "send", "scout", "text", "--attach", str(file))


@pytest.mark.costly
def test_user_can_send_an_invitation_code_only_encrypted(cli: PeerCli) -> None:
    code = cli("member", "invite", "guest", "--json").json["code"]
    cli("send", "--as", "core", "scout", code, code=SecretError.exit_code)
    cli("send", "--as", "core", "scout", "--encrypt", code)


@pytest.mark.posix
@pytest.mark.parametrize(
    "command",
    [
        "send scout text --attach link/home.db",
        "send scout --file link/identity.json",
    ],
)
def test_commands_do_not_open_the_home_for_an_agent(cli: PeerCli, command: str) -> None:
    """AGENT-21."""
    (cli.base / "link").symlink_to(cli.get_peer_dir("core"))
    assert "private home" in cli(*command.split(), env=AGENT, code=6).stderr


@pytest.mark.integration
def test_agent_reads_the_status_although_its_sandbox_hides_the_key(cli: PeerCli) -> None:
    (cli.get_peer_dir("core") / "key").unlink()
    cli("status", env=AGENT)


@pytest.mark.parametrize("name", [RECORD_FILE, STATUS_FILE, LOG_FILE, JOURNAL_FILE])
def test_files_of_the_service_are_closed_to_an_agent(cli: PeerCli, name: str) -> None:
    """AGENT-21, SERVICE-8: the record has passwords, and names programs that the service runs."""
    (cli.home / name).write_text("[]")
    assert is_closed_in_any_home(str(cli.home / name))  # The hook applies this to writes too.
    result = cli("send", "scout", "text", "--attach", str(cli.home / name), env=AGENT, code=6)
    assert "private home" in result.stderr
    assert RECORD_FILE in SECRET_FILES
