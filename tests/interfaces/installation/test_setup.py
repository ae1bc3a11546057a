"""The decisions of `peer setup` and `peer uninstall`, without a scheduler or a service."""

from __future__ import annotations

import pkgutil
import shlex
import shutil
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from peer.engines.providers import list_providers
from peer.home.config.settings import load_settings
from peer.home.findings import finding_warn
from peer.home.storage.paths import Identity, list_identities
from peer.interfaces.cli.commands.setup import format_summary
from peer.interfaces.installation.network import NetworkChoice, enter_network
from peer.interfaces.installation.setup_steps import SetupResult
from soma_protocol.errors import UsageError
from tests.support.peer_cli import PeerCli
from tests.support.servers.json_server import serve_json

SETUP = ("setup", "--yes", "--no-passphrase", "--json")
PURGE = ("uninstall", "--purge", "--yes", "--json")


def make_machine(base: Path) -> PeerCli:
    base.mkdir()
    account = dict.fromkeys(("HOME", "PATH", "XDG_DATA_HOME", "XDG_CONFIG_HOME"), str(base))
    return PeerCli(base, account | {"LOGNAME": "kay", "PEER_WORK_SANDBOX": "on"})


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> PeerCli:
    monkeypatch.setattr("peer.interfaces.installation.setup._install_service", Mock())
    return make_machine(tmp_path / "laptop")


@pytest.fixture
def server(tmp_path: Path) -> PeerCli:
    return make_machine(tmp_path / "server")


@pytest.fixture
def invitation(laptop: PeerCli, tmp_path: Path) -> list[str]:
    """Set up the laptop, and return the arguments of the command that it prints for the server."""
    laptop(*SETUP)
    line = laptop(
        "member", "invite", "server", "--mine", "--move-to", str(tmp_path / "a drive")
    ).stdout
    return [*shlex.split(line)[1:], "--yes", "--json"]


@pytest.mark.costly
def test_setup_without_confirmation_or_key_protection_changes_nothing(laptop: PeerCli) -> None:
    laptop("setup", code=6)
    laptop("setup", "--yes", code=2)
    assert not list(laptop.base.iterdir())


@pytest.mark.parametrize("command", [SETUP, PURGE])
def test_agent_cannot_set_up_or_uninstall(laptop: PeerCli, command: tuple[str, ...]) -> None:
    laptop(*command, env={"PEER_AGENT": "kay"}, code=6)


@pytest.mark.parametrize(
    "step",
    [
        "membership.stewards.create_network.save_identity",
        "membership.stewards.create_network.build_marker",
        "membership.join.join_network",
        "membership.join.create_home",
        "membership.join.register_peer",
    ],
)
def test_interrupted_setup_is_completed_by_the_next(laptop: PeerCli, step: str) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(f"peer.{step}", Mock(side_effect=KeyboardInterrupt))
        laptop(*SETUP, code=130)
    laptop(*SETUP)
    assert laptop("status", "--json").json["admitted"]
    assert len(list(laptop.home.glob("*/*/key"))) == 2


@pytest.mark.parametrize(
    "step",
    [
        "interfaces.cli.commands.setup.obtain_new_secret",
        "interfaces.installation.network.create_network_with_mailbox",
    ],
)
def test_simultaneous_setups_create_one_network(laptop: PeerCli, step: str) -> None:
    home = str(laptop.home)
    rival = NetworkChoice("create", str(laptop.base / "drive"), "kay")
    original = pkgutil.resolve_name(f"peer.{step}")

    def run_rival_first(*arguments: object, **options: object) -> object:
        patch.undo()
        with suppress(UsageError):
            enter_network(home, rival, None)
        return original(*arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(f"peer.{step}", run_rival_first)
        laptop.run(list(SETUP))
    assert len(list_identities(home, "stewards")) == len(list_identities(home, "peers")) == 1


def test_local_network_refuses_invitations_until_it_has_moved(laptop: PeerCli) -> None:
    share = laptop(*SETUP).json["share"]
    assert not laptop("member", "invite", "server", code=6).stdout
    laptop("member", "invite", "server", "--move-to", str(laptop.base / "no" / "drive"), code=5)
    network = laptop("network", "show", "--json").json
    assert (network["share"], network["members"]) == (share, [])


@pytest.mark.costly
def test_printed_command_can_be_repeated_after_its_code_is_invalid(
    laptop: PeerCli, server: PeerCli, invitation: list[str]
) -> None:
    laptop(*invitation, code=2)
    server("setup", str(server.base / "unmounted"), *invitation[2:], code=5)
    for _ in range(2):
        assert server(*invitation).json["waiting_for"] == "kay"
    laptop("tick")
    for _ in range(2):
        result = server(*invitation).json
        assert (result["peer"], result["waiting_for"]) == ("server", None)


@pytest.mark.costly
@pytest.mark.parametrize("name", ["server", "other"])
def test_setup_asks_for_a_new_code_after_the_first_was_cancelled(
    laptop: PeerCli, server: PeerCli, invitation: list[str], name: str
) -> None:
    """JOIN-6."""
    server(*invitation)
    laptop("member", "revoke", "server")
    server(*invitation, code=6)
    code = laptop("member", "invite", name, "--json").json["code"]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("peer.interfaces.cli.invitation_code.is_terminal", Mock(return_value=True))
        patch.setattr("click.termui.hidden_prompt_func", Mock(return_value=code))
        server(*invitation[:2], "--yes")
    laptop("tick")
    status = server("status", "--json").json
    assert (status["peer"], status["admitted"]) == (name, True)


@pytest.mark.costly
def test_invitation_sets_a_local_network_aside(server: PeerCli, invitation: list[str]) -> None:
    server(*SETUP)
    server(*invitation)
    assert server("status", "--json").json["peer"] == "server"
    assert server("status", "--home", str(server.home / "former"), "--json").json["peer"] == "kay"
    server(*PURGE)
    assert not list(server.base.iterdir())


@pytest.mark.costly
def test_purge_of_a_damaged_home_keeps_the_drive_and_foreign_files(
    laptop: PeerCli, invitation: list[str]
) -> None:
    drive_files = set(Path(invitation[1]).rglob("*"))
    (laptop.home / "git/project").mkdir(parents=True)
    (laptop.get_peer_dir("kay") / "identity.json").write_text("{")
    laptop("uninstall", "--purge", code=6)
    assert len(laptop(*PURGE).json["warnings"]) == 2
    assert {path.name for path in laptop.base.rglob("*")} == {"home", "git", "project"}
    assert set(Path(invitation[1]).rglob("*")) == drive_files


@pytest.mark.parametrize("count", [0, 2, 5, 12])
def test_summary_fits_ten_lines_and_ends_with_the_next_step(count: int) -> None:
    identity = Identity(name="kay", cluster="lab", network="", share="/" + "x" * 99, key="")
    todo = [finding_warn("git", "a problem " * 12, "a fix " * 9)] * count
    lines = format_summary(
        "/home", SetupResult(identity, working=[("sandbox", "passed its test")], todo=todo)
    )
    assert sum(-(-len(line) // 80) for line in lines) <= 10
    assert sum(line.startswith("to do") for line in lines) == min(count, 9)
    assert lines[-1].startswith("next")


def test_purge_does_not_follow_a_link_to_another_home(laptop: PeerCli, tmp_path: Path) -> None:
    laptop(*SETUP)
    other = shutil.copytree(laptop.home, tmp_path / "other-home")
    files = set(other.rglob("key"))
    (laptop.home / "former").symlink_to(other)
    laptop(*PURGE)
    assert files
    assert set(other.rglob("key")) == files


@pytest.mark.costly
def test_setup_shows_the_key_that_the_inviter_is_asked_to_compare(
    laptop: PeerCli, server: PeerCli, invitation: list[str]
) -> None:
    fingerprint = server(*invitation).json["fingerprint"]
    laptop("tick")
    items = laptop("status", "--json").json["action_items"]
    assert any(fingerprint in item["text"] for item in items)


@pytest.mark.parametrize("is_refused", [False, True])
def test_summary_has_the_key_but_claims_no_membership_after_a_refusal(is_refused: bool) -> None:
    identity = Identity(name="scout", cluster="lab", network="", share="/net", key="")
    failures = [finding_warn("sync", "refused", "")] if is_refused else []
    lines = format_summary("/home", SetupResult(identity, fingerprint="abc", failures=failures))
    labels = [line.split()[0] for line in lines]
    assert labels == (["key", "failed", "next"] if is_refused else ["network", "key", "next"])


@pytest.mark.costly
def test_setup_adds_a_running_ollama_once(laptop: PeerCli) -> None:
    models = [{"name": "a:cloud", "remote_host": "x"}, {"name": "nomic-embed"}, {"name": "smol:3b"}]
    with serve_json(lambda request: (404, {}), {"/api/tags": {"models": models}}) as (url, _):
        laptop.env["OLLAMA_HOST"] = url.removeprefix("http://")
        first, second = laptop(*SETUP).json, laptop(*SETUP).json
    assert [any(url in change for change in run["changes"]) for run in (first, second)] == [
        True,
        False,
    ]
    assert "agents" not in [problem["check"] for problem in first["problems"]]
    [(folder, _)] = list_identities(str(laptop.home), "peers")
    provider = list_providers(load_settings(folder, {}))["ollama"]
    assert (provider.url, provider.model) == (url, "smol:3b")
    laptop("agent", "add", "clerk", "clerk", "--no-sandbox", "--every", "never", "--yes")
    assert "ollama" in laptop("agent", "show", "clerk", "--json").stdout
