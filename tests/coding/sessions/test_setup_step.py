"""The connections and the decision on learning in `peer setup`."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from peer.home.config.settings import load_settings
from peer.home.storage.paths import list_identities
from peer.knowledge.settings import MEMORY
from tests.support.peer_cli import PeerCli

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


@pytest.mark.costly
@pytest.mark.parametrize(
    ("options", "answers", "expected"),
    [
        (["--yes"], [], "yes"),
        (["--yes", "--no-learning"], [], "no"),
        ([], [True, True], "yes"),
        ([], [True, False], "no"),
    ],
)
def test_decision_on_learning_is_made_once(
    laptop: PeerCli, options: list[str], answers: list[bool], expected: str
) -> None:
    """LEARN-1."""
    (laptop.base / ".codex").mkdir()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("click.confirm", Mock(side_effect=answers))
        for module in ("confirmation", "commands.setup"):
            patch.setattr(f"peer.interfaces.cli.{module}.is_terminal", Mock(return_value=True))
        laptop("setup", "--no-passphrase", *options)
    laptop(*SETUP)
    [folder] = laptop.home.glob("peers/*")
    assert load_settings(str(folder), {})[MEMORY].learn == expected


@pytest.mark.costly
def test_broken_agent_fails_the_setup_but_not_the_other_agents(laptop: PeerCli) -> None:
    for name in (".claude", ".codex"):
        (laptop.base / name).mkdir()
    (laptop.base / ".claude/settings.json").write_text("{")
    assert laptop(*SETUP, code=1).json["agents"] == ["codex"]
    assert laptop(*PURGE, code=1).json["errors"]
    assert list_identities(str(laptop.home), "stewards")
    assert not (laptop.base / ".codex/config.toml").exists()
