"""Invitations across a move of the shared folder, and files signed with an invitation key."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli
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
    return machine


def get_fingerprints(steward: PeerCli) -> dict[str, str | None]:
    members = steward("network", "show", "--json").json["members"]
    return {member["name"]: member["fingerprint"] for member in members}


def list_inbox(machine: PeerCli) -> list[str]:
    return sorted(message["text"] for message in machine("inbox", "--json").json)


def list_quarantine_rules(machine: PeerCli) -> list[str]:
    return [entry["rule"] for entry in machine("message", "quarantine", "list", "--json").json]


def hide_steward(tmp_path: Path) -> PeerCli:
    """Move the steward's key to a home of its own, so that its mailbox plays no part."""
    (tmp_path / "keys").mkdir(mode=0o700)
    (tmp_path / "kay" / "stewards").rename(tmp_path / "keys" / "stewards")
    return create_machine(tmp_path, "keys")


@pytest.mark.parametrize("destination", ["folder", "nats"])
def test_invited_peers_follow_network_to_new_folder_and_get_their_own_keys(
    kay: PeerCli, destination: str
) -> None:
    """JOIN-10."""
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
    after = get_fingerprints(kay)
    assert {name for name in before if before[name] != after[name]} == {"ann", "bob"}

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


def test_invited_peer_following_a_network_move_is_not_mistaken_for_code_reuse(
    kay: PeerCli, tmp_path: Path
) -> None:
    """JOIN-10: the steward who moves the folder may not be the one who invited."""
    ann = join_with_code(kay, invite_peer(kay, "ann"), "ann")
    [invitations] = tmp_path.glob("kay/stewards/*/invitations.*.json")
    invitations.rename(tmp_path / "invitations")
    kay("network", "move", "new")
    (tmp_path / "invitations").rename(invitations)
    ann("tick")
    kay("charter", "goal", "add", "next", "Anything.")
    ann("tick")
    assert "ann" in get_fingerprints(kay)


def test_network_move_keeps_member_whose_invitation_code_expired_after_it_joined(
    kay: PeerCli, tmp_path: Path
) -> None:
    """JOIN-8, JOIN-10: only the former folder shows that the code was used."""
    invite_peer(kay, "absent")
    ann = join_with_code(kay, invite_peer(kay, "ann"), "ann")
    steward = hide_steward(tmp_path)
    [invitations] = tmp_path.glob("keys/stewards/*/invitations.*.json")
    invitations.write_text(re.sub('"until":[0-9]+', '"until":1', invitations.read_text()))
    steward("network", "move", "new")
    assert get_fingerprints(steward).keys() == {"ann"}
    ann("tick")


def test_reusing_invitation_code_after_network_move_locks_out_the_second_home(
    kay: PeerCli, tmp_path: Path
) -> None:
    """JOIN-7, JOIN-9, JOIN-10."""
    code = invite_peer(kay, "ann")
    join_with_code(kay, code, "ann")
    [invitations] = tmp_path.glob("kay/stewards/*/invitations.*.json")
    invitations.rename(tmp_path / "invitations")
    kay("network", "move", "new")
    (tmp_path / "invitations").rename(invitations)

    create_machine(tmp_path, "thief")("join", str(kay.share), "--code", code, code=6)
    thief = join_with_code(kay, code, "thief", tmp_path / "new")
    kay("charter", "goal", "add", "next", "Anything.")
    assert "ann" not in get_fingerprints(kay)
    thief("tick", code=6)


def test_invited_peer_gets_its_own_key_even_if_the_old_shared_folder_is_gone(kay: PeerCli) -> None:
    """JOIN-10."""
    code = invite_peer(kay, "ann")
    kay("network", "move", "new")
    shutil.rmtree(kay.share)
    join_with_code(kay, code, "ann", kay.base / "new")
    before = get_fingerprints(kay)["ann"]
    kay("charter", "goal", "add", "next", "Anything.")
    assert get_fingerprints(kay)["ann"] not in (before, None)


def test_pending_request_for_a_new_key_survives_a_network_move(kay: PeerCli) -> None:
    ann = create_machine(kay.base, "ann")
    fingerprint = ann("join", str(kay.share), "--name", "ann", "--json").json["fingerprint"]
    kay("member", "admit", "ann", "--fingerprint", fingerprint)
    ann("tick")
    requested = ann("member", "rekey", "--json").json["fingerprint"]
    kay("network", "move", "new")
    ann("tick")
    kay("member", "admit", "ann", "--rekey")
    assert get_fingerprints(kay)["ann"] == requested


@pytest.mark.parametrize("is_reassigned", [False, True])
def test_closing_an_invitation_quarantines_nothing_and_loses_nothing(
    kay: PeerCli, is_reassigned: bool
) -> None:
    """JOIN-11: a feed page, a message, a receipt and a heartbeat are under way."""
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
        hits = machine("knowledge", "search", "valves", "--keywords-only", "--json").json["hits"]
        assert [hit["text"] for hit in hits] == ["valves stick when cold"]
    assert list_inbox(kay) == ["under way"]


@pytest.mark.parametrize("new_epoch", [False, True])
def test_invitation_key_signs_nothing_after_the_invitation_is_closed(
    kay: PeerCli, tmp_path: Path, new_epoch: bool
) -> None:
    """JOIN-11, PAGE-12: the forger signs in a copy of the folder that has the old roster."""
    ann = join_with_code(kay, invite_peer(kay, "ann"), "ann")
    ann("tick")
    kay("tick")
    shutil.copytree(tmp_path / "ann", tmp_path / "forger")
    shutil.copytree(kay.share, tmp_path / "copy")
    [identity] = tmp_path.glob("forger/peers/*/identity.json")
    identity.write_text(identity.read_text().replace(str(kay.share), str(tmp_path / "copy")))
    forger = create_machine(tmp_path, "forger")
    if new_epoch:
        forger("member", "repair")
    forger("send", "kay", "forged")

    kay("charter", "goal", "add", "next", "Anything.")
    ann("tick")
    [page] = tmp_path.glob("copy/peers/kay/inbox/*.page")
    shutil.copy(page, kay.share / "peers" / "kay" / "inbox")
    kay("tick")
    assert list_inbox(kay) == []
    assert list_quarantine_rules(kay) == (["PAGE-12"] if new_epoch else [])
