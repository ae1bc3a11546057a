"""Invitations across a move of the shared folder, and the steward's commands on them."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from peer.home.clock import SystemClock, SystemEntropy
from peer.home.keys import load_key
from peer.home.shared_folder import open_share
from peer.home.storage.paths import select_identity
from peer.membership.stewards.admission import build_next_roster
from peer.membership.stewards.signing import SigningSession, get_roster_and_draft
from peer.membership.stewards.store import FolderArchive
from soma_protocol import DAY_MS
from tests.support.peer_cli import PeerCli
from tests.support.sample.network import OffsetClock
from tests.support.servers.nats_servers import get_shared_server

pytestmark = pytest.mark.integration


def create_machine(base: Path, name: str) -> PeerCli:
    return PeerCli(base, {"PEER_HOME": str(base / name)})


@pytest.fixture
def kay(tmp_path: Path) -> PeerCli:
    steward = create_machine(tmp_path, "kay")
    steward("init", str(steward.share), "--as", "kay", "--no-passphrase", "--every", "never")
    return steward


def invite_peer(steward: PeerCli, name: str) -> str:
    return str(steward("member", "invite", name, "--json").json["code"])


def join_with_code(steward: PeerCli, code: str, home: str, share: Path | None = None) -> PeerCli:
    machine = create_machine(steward.base, home)
    machine("join", str(share or steward.share), "--code", code, "--every", "never")
    steward("tick")
    return machine


def get_fingerprints(steward: PeerCli) -> dict[str, str | None]:
    members = steward("network", "show", "--json").json["members"]
    return {member["name"]: member["fingerprint"] for member in members}


def list_inbox(machine: PeerCli) -> list[str]:
    return sorted(message["text"] for message in machine("inbox", "--json").json)


def list_quarantine_rules(machine: PeerCli) -> list[str]:
    return [entry["rule"] for entry in machine("message", "quarantine", "list", "--json").json]


@pytest.mark.parametrize("destination", ["folder", "nats"])
def test_invited_peers_follow_network_to_new_folder_and_keep_their_keys(
    kay: PeerCli, destination: str
) -> None:
    """JOIN-8."""
    codes = {name: invite_peer(kay, name) for name in ("ann", "bob", "late")}
    machines = {name: join_with_code(kay, codes[name], name) for name in ("ann", "bob")}
    machines["ann"]("tick")
    kay("tick")
    before = get_fingerprints(kay)

    kay(
        "network",
        "move",
        get_shared_server().share_url("invited") if destination == "nats" else "new",
    )
    assert get_fingerprints(kay) == before

    machines["late"] = join_with_code(kay, codes["late"], "late")
    for machine in machines.values():
        machine("tick")
    kay("charter", "goal", "add", "next", "Anything.")
    for name, machine in machines.items():
        machine("tick")
        machine("send", "kay", name)
    kay("tick")
    assert list_inbox(kay) == ["ann", "bob", "late"]
    assert list_quarantine_rules(kay) == []


def test_late_roster_keeps_a_hidden_admission_and_closes_an_expired_ticket(kay: PeerCli) -> None:
    """JOIN-8."""
    invite_peer(kay, "absent")
    join_with_code(kay, invite_peer(kay, "ann"), "ann")
    [admission] = kay.share.glob("charter/admission.*")
    admission.unlink()
    home = str(kay.base / "kay")
    folder, identity = select_identity(home, "stewards", "kay", str(kay.share))
    signing = SigningSession(
        home,
        identity,
        FolderArchive(folder),
        open_share(identity.share, "kay"),
        OffsetClock(SystemClock(), -2 * DAY_MS),
        lambda: load_key(folder),
        SystemEntropy(),
    )
    roster = build_next_roster(signing, *get_roster_and_draft(signing, signing.load_catalog()))
    assert ([member.name for member in roster.members], roster.tickets) == (["ann", "kay"], None)


def test_used_code_is_refused_in_both_locations_after_a_move(kay: PeerCli, tmp_path: Path) -> None:
    """JOIN-6, JOIN-8."""
    code = invite_peer(kay, "ann")
    ann = join_with_code(kay, code, "ann")
    kay("network", "move", "new")
    for share in (kay.share, tmp_path / "new"):
        create_machine(tmp_path, "thief")("join", str(share), "--code", code, code=6)
    ann("tick")
    ann("send", "kay", "still here")


def test_code_works_even_if_the_old_shared_folder_is_gone(kay: PeerCli) -> None:
    """JOIN-8."""
    code = invite_peer(kay, "ann")
    kay("network", "move", "new")
    kay("tick")
    shutil.rmtree(kay.share)
    join_with_code(kay, code, "ann", kay.base / "new")
    assert "ann" in get_fingerprints(kay)


def test_revoking_an_invited_name_cancels_its_code(kay: PeerCli) -> None:
    code = invite_peer(kay, "ann")
    assert kay("member", "revoke", "ann", "--json").json["fingerprints"] == []
    create_machine(kay.base, "ann")("join", str(kay.share), "--code", code, code=6)


def test_pending_request_for_a_new_key_survives_a_network_move(kay: PeerCli) -> None:
    ann = create_machine(kay.base, "ann")
    fingerprint = ann("join", str(kay.share), "--name", "ann", "--json").json["fingerprint"]
    kay("member", "admit", "ann", "--fingerprint", fingerprint)
    ann("tick")
    requested = ann("join", "--rekey", "--json").json["fingerprint"]
    kay("network", "move", "new")
    ann("tick")
    kay("member", "admit", "ann", "--rekey")
    assert get_fingerprints(kay)["ann"] == requested


@pytest.mark.parametrize("is_reassigned", [False, True])
def test_absorbing_an_admission_quarantines_nothing_and_loses_nothing(
    kay: PeerCli, is_reassigned: bool
) -> None:
    """TICKET-7: a feed page, a message, a receipt and a heartbeat are under way."""
    if is_reassigned:
        join_with_code(kay, invite_peer(kay, "ann"), "lost")("tick")
        kay("tick")
        kay("member", "revoke", "ann")
    ann = join_with_code(kay, invite_peer(kay, "ann"), "ann")
    ann("tick")
    kay("tick")
    kay("send", "ann", "welcome")
    ann("knowledge", "add", "valves stick when cold")
    ann("tick")
    ann("send", "kay", "under way")
    bob = join_with_code(kay, invite_peer(kay, "bob"), "bob")
    for machine in (kay, bob, ann) * 3:
        report = machine("tick", "--json").json
        assert (report["quarantined"], report["problems"]) == (0, [])
    for machine in (kay, bob, ann):
        assert list_quarantine_rules(machine) == []
        hits = machine("knowledge", "search", "valves", "--json").json["hits"]
        assert [hit["text"] for hit in hits] == ["valves stick when cold"]
    assert list_inbox(kay) == ["under way"]
