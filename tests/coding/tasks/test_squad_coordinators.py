"""Squad coordinators: naming one, losing the role, and invitations to a squad."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from peer import Peer
from peer.engines.environment import get_search_path
from peer.engines.selection.ranking import list_offered_engines
from peer.platform.programs import find_program
from peer.trust.governance.squads import find_squad_coordinator
from soma_protocol.governance.documents import Member, MemberKey, Roster
from tests.support.peer_cli import PeerCli, make_network
from tests.support.scheduler_tools import FakeSchedulerTools


@pytest.fixture
def kay(tmp_path: Path) -> PeerCli:
    steward = make_network(tmp_path)
    steward("squad", "add", "dev", "core", "scout")
    return steward


@pytest.fixture
def laptop(tmp_path: Path) -> PeerCli:
    steward = PeerCli(tmp_path)
    steward("init", "share", "--as", "kay", "--cluster", "lab", "--no-passphrase", "--every=never")
    return steward


def get_squad(steward: PeerCli) -> Any:
    return steward("network", "show", "--json").json["squads"]["dev"]


def find_coordinator_as_core(steward: PeerCli) -> str:
    steward("tick", "--as", "core")
    with Peer.open(home=str(steward.home), name="core") as core:
        return find_squad_coordinator(core.local, "dev")


def test_roster_counts_only_first_active_squad_member_with_the_role() -> None:
    """SQUAD-1."""
    both_roles = ("squad/dev", "coordinator/dev")
    members = (
        Member(name="a", keys=(MemberKey(key="a"),), roles=("coordinator/dev",)),
        Member(name="b", keys=(MemberKey(key="b", state="compromised"),), roles=both_roles),
        Member(name="c", keys=(MemberKey(key="c"),), roles=("squad/dev", "coordinator/ops")),
        Member(name="d", keys=(MemberKey(key="d"),), roles=both_roles),
        Member(name="e", keys=(MemberKey(key="e"),), roles=both_roles),
    )
    roster = Roster(network="", cluster="lab", version=1, at=0, members=members)
    assert roster.get_squad_coordinator("dev") == "d"
    assert roster.get_squad_coordinator("ops") is None


@pytest.mark.integration
def test_naming_coordinator_replaces_the_previous_one(kay: PeerCli) -> None:
    """SQUAD-1."""
    assert find_coordinator_as_core(kay) == ""
    kay("squad", "coordinator", "dev", "core")
    changed = kay("squad", "coordinator", "dev", "scout", "--json").json["changed"]
    assert changed == ["core", "scout"]
    assert get_squad(kay) == {"members": ["core", "scout"], "coordinator": "scout"}
    assert find_coordinator_as_core(kay) == "scout@lab"
    assert kay("squad", "coordinator", "dev", "scout", "--json").json["changed"] == []


@pytest.mark.integration
def test_coordinator_must_be_an_active_member(kay: PeerCli) -> None:
    """SQUAD-1."""
    kay("member", "revoke", "scout")
    for name in ("nobody", "scout"):
        kay("squad", "coordinator", "dev", name, code=3)
    assert get_squad(kay) == {"members": ["core"], "coordinator": None}


@pytest.mark.costly
def test_removed_coordinator_does_not_regain_role_when_added_again(kay: PeerCli) -> None:
    """SQUAD-1."""
    kay("squad", "coordinator", "dev", "scout")
    kay("squad", "remove", "dev", "scout")
    kay("squad", "add", "dev", "scout")
    assert get_squad(kay) == {"members": ["core", "scout"], "coordinator": None}


@pytest.mark.integration
def test_revoked_coordinator_loses_role_even_if_admitted_again(kay: PeerCli) -> None:
    """SQUAD-1."""
    kay("squad", "coordinator", "dev", "scout")
    kay("member", "revoke", "scout")
    assert find_coordinator_as_core(kay) == ""
    kay("join", "--rekey", "--as", "scout")
    kay("member", "admit", "scout", "--rekey")
    assert get_squad(kay) == {"members": ["core", "scout"], "coordinator": None}


@pytest.mark.integration
def test_first_peer_invited_to_squad_coordinates_it(laptop: PeerCli) -> None:
    invitations = {
        name: laptop("member", "invite", name, "--squad", "dev", "--json").json
        for name in ("server", "desktop")
    }
    for name, invitation in reversed(invitations.items()):
        assert invitation["coordinator"] == "server"
        laptop(
            "join",
            "share",
            "--code",
            invitation["code"],
            "--every",
            "never",
            env={"PEER_HOME": name},
        )
    laptop("member", "invite", "server", "--squad", "not/valid", code=2)
    assert get_squad(laptop) == {"members": ["desktop", "kay", "server"], "coordinator": "server"}

    laptop("member", "revoke", "server")
    assert get_squad(laptop) == {"members": ["desktop", "kay"], "coordinator": None}


@pytest.mark.integration
def test_peer_invited_to_squad_needs_no_settings(
    laptop: PeerCli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    agent = tmp_path / "agents" / "codex"
    agent.parent.mkdir()
    agent.touch(mode=0o755)
    environment = FakeSchedulerTools(tmp_path / "tools").environment
    environment["PATH"] += f"{os.pathsep}{agent.parent}"
    server = PeerCli(tmp_path, environment | {"PEER_HOME": str(tmp_path / "server")})
    code = laptop("member", "invite", "server", "--squad", "dev", "--json").json["code"]

    server("join", "share", "--code", code)
    laptop("tick")
    assert server("join", "share", "--code", code, "--json").json["admitted"]

    laptop("member", "invite", "desktop")  # This signature absorbs the server's admission.
    assert get_squad(laptop)["coordinator"] == "server"
    monkeypatch.setenv("PATH", str(tmp_path / "empty"))  # Schedulers use a short PATH.
    with Peer.open(home=str(tmp_path / "server")) as peer:
        assert list_offered_engines(peer.local)
        (tmp_path / "system").mkdir()
        (tmp_path / "system/codex").touch(mode=0o755)
        monkeypatch.setenv("PATH", str(tmp_path / "system"))
        assert find_program("codex", get_search_path(peer.local)) == str(agent)
