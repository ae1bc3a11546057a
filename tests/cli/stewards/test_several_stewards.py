"""CLI tests with several stewards: thresholds, co-signing, offline signing and stolen keys."""

from __future__ import annotations

import shlex
import shutil
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from peer import Peer
from tests.support.governance.steward_cli import (
    ANN,
    BOB,
    create_steward,
    require_two_of_three,
    run_as,
    run_in_terminal,
)
from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def list_pending(peer: PeerCli) -> list[Any]:
    """Return the rows of `peer charter pending --json`."""
    rows: list[Any] = peer("charter", "pending", "--json").json
    return rows


@pytest.mark.integration
def test_charter_change_takes_effect_after_two_of_three_stewards_sign(peer: PeerCli) -> None:
    """AUTH-16, LAYOUT-11."""
    require_two_of_three(peer)
    assert list_pending(peer) == []
    assert not list(peer.share.rglob("*.sig")), "the parts must be removed"
    peer.tick_all()
    assert peer("network", "show", "--as", "core", "--json").json["root_version"] == 2
    assert "ann, bob" in peer("charter", "goal", "add", "x", "We want x.", code=6).stderr
    again = peer("charter", "goal", "add", "x", "We want x.", code=6).stderr
    assert "already signed" in again
    assert "ann, bob" in again
    peer.tick_all()
    assert peer("charter", "goal", "list", "--as", "core", "--json").json == []
    (row,) = list_pending(peer)
    assert row["document"] == "charter of the whole network, version 2"
    assert (row["signed"], row["signatures_needed"]) == (["kay"], 1)
    assert row["missing"] == ["ann", "bob"]
    assert any("We want x." in line for line in row["lines"])
    result = run_as(peer, BOB, "charter", "sign")
    assert "We want x." in result.stderr, "the document must be previewed"
    assert list_pending(peer) == []
    peer.tick_all()
    assert [
        goal["id"] for goal in peer("charter", "goal", "list", "--as", "core", "--json").json
    ] == ["x"]
    assert run_as(peer, ANN, "charter", "sign", "--json").json == []


def test_cosign_preview_of_a_root_lists_the_documents_that_it_keeps(
    peer: PeerCli,
) -> None:
    """GOAL-3."""
    peer("charter", "goal", "add", "x", "We want x.")
    peer("charter", "goal", "add", "y", "We want y.")
    added = [arg for name in (ANN, BOB) for arg in ("--add", create_steward(peer, name))]
    peer("steward", "rotate", *added, "--threshold", "2", code=6)
    preview = run_as(peer, ANN, "charter", "sign").stderr
    assert "keeps: charter of the whole network, version 3" in preview
    assert "goal x" not in preview, "goal x is not new"
    assert "librarian" not in preview


def test_halt_needs_one_stewards_signature_but_resume_needs_two_of_three(peer: PeerCli) -> None:
    """AUTH-16."""
    require_two_of_three(peer)
    run_as(peer, BOB, "halt", "core")
    peer.tick_all()
    assert peer("tick", "--as", "core", "--json").json["state"] == "paused"
    peer("resume", code=6)
    assert peer("tick", "--as", "core", "--json").json["state"] == "paused"
    run_as(peer, ANN, "charter", "sign")
    assert peer("tick", "--as", "core", "--json").json["state"] == "idle"


@pytest.mark.integration
def test_status_and_attention_show_documents_awaiting_signatures(peer: PeerCli) -> None:
    require_two_of_three(peer)
    peer.tick_all()
    assert "`peer charter pending`" in run_as(peer, ANN, "status", code=3).stderr, (
        "she has no mailbox"
    )
    peer.env["PEER_NAME"] = "scout"
    assert "signature" not in peer("status", "attention").stdout
    run_as(peer, BOB, "halt", "core")
    run_as(peer, BOB, "resume", code=6)
    for command in ("status", "attention"):
        assert "1 document is waiting for the signature of kay" in peer(command).stdout
    peer("charter", "sign")
    assert "signature" not in peer("status", "attention").stdout
    peer("charter", "goal", "add", "x", "We want x.", code=6)
    (item,) = (
        row for row in peer("status", "attention", "--json").json if row["kind"] == "signature"
    )
    assert item["severity"] == "warn"
    assert "ann, bob" in item["text"]


@pytest.mark.integration
def test_item_of_a_document_awaiting_signature_appears_once_in_api_and_each_command(
    peer: PeerCli,
) -> None:
    require_two_of_three(peer)
    peer("join", str(peer.share), "--name", "kay")
    peer("member", "admit", "kay", "--steward", code=6)
    run_as(peer, ANN, "charter", "sign")
    peer("tick", "--as", "kay")
    run_as(peer, BOB, "halt", "core")
    run_as(peer, BOB, "resume", code=6)
    text = "1 document is waiting for the signature of kay"
    with Peer.open(name="kay", home=str(peer.home)) as kay:
        assert text in [item.text for item in kay.action_items() if item.severity == "critical"]
    for command in ("status", "status attention", "status report"):
        assert peer(*command.split(), "--as", "kay").stdout.count(text) == 1


def test_attention_command_says_it_cannot_check_pending_signatures_without_shared_folder(
    peer: PeerCli,
) -> None:
    peer.env["PEER_NAME"] = "scout"
    peer.share.rename(peer.base / "away")
    assert "could not check whether documents are waiting" in peer("status", "attention").stdout


def test_two_pending_admissions_merge_into_one_roster_to_cosign(peer: PeerCli) -> None:

    require_two_of_three(peer)
    for name in ("dora", "emil"):
        peer("join", str(peer.share), "--name", name)
        peer("member", "admit", name, code=6)
    assert "already signed" in peer("member", "admit", "dora", code=6).stderr, (
        "dora is not admitted yet"
    )
    assert "already" in peer("member", "admit", "core").stdout
    (row,) = list_pending(peer)
    assert row["document"] == "members of lab, version 6"
    assert len(list(peer.share.rglob("*.sig"))) == 1
    run_as(peer, ANN, "charter", "sign", "--only", row["hash"][:8])
    members = peer("network", "show", "--json").json["members"]
    assert {"dora", "emil"} <= {member["name"] for member in members}


@pytest.mark.integration
def test_invitation_code_works_only_after_enough_stewards_sign(peer: PeerCli) -> None:
    """The code is printed immediately, because it is shown only once (JOIN-6)."""
    require_two_of_three(peer)
    result = peer("member", "invite", "codex", code=6)
    assert "ann, bob" in result.stderr
    home_args = ("--home", str(peer.base / "laptop"))
    peer("join", *result.stdout.split()[2:], *home_args, code=6)
    run_as(peer, ANN, "charter", "sign")
    peer("join", *result.stdout.split()[2:], *home_args)
    peer("network", "show")
    assert peer("status", *home_args, "--json").json["admitted"]


def test_document_can_be_cosigned_offline_as_file_and_published_later(peer: PeerCli) -> None:
    """LAYOUT-11."""
    require_two_of_three(peer)
    peer("charter", "goal", "add", "x", "We want x.", code=6)
    run_as(peer, BOB, "charter", "pending")  # This fills bob's archive.
    (part,) = peer.share.rglob("*.sig")
    stick = peer.base / "stick.sig"
    back = peer.base / "back.sig"
    shutil.copy(part, stick)
    away = peer.base / "away"
    peer.share.rename(away)
    run_as(peer, BOB, "charter", "sign", str(stick), code=2)
    result = run_as(peer, BOB, "charter", "sign", str(stick), "--to", str(back), "--json")
    assert "We want x." in result.stderr
    assert (result.json["signatures_needed"], result.json["missing"]) == (0, [])
    away.rename(peer.share)
    assert peer("charter", "publish", str(back), "--json").json["complete"] is True
    peer.tick_all()
    assert [
        goal["id"] for goal in peer("charter", "goal", "list", "--as", "core", "--json").json
    ] == ["x"]


@pytest.mark.parametrize("content", ["nothing", "junk", "spoiled", "foreign"])
def test_invalid_signature_file_is_neither_signed_nor_published(
    peer: PeerCli, content: str
) -> None:

    require_two_of_three(peer)
    peer("charter", "goal", "add", "x", "We want x.", code=6)
    (part,) = peer.share.rglob("*.sig")
    stick = peer.base / "stick.sig"
    output = peer.base / "to"
    data = part.read_bytes()
    if content == "junk":
        stick.write_bytes(b'{"head":1}')
    elif content == "spoiled":
        stick.write_bytes(data.replace(b'"texts":"U', b'"texts":"V'))
    elif content == "foreign":
        other = PeerCli(peer.base / "other")
        other.base.mkdir()
        create = ("--cluster", "lab", "--steward", "kay", "--no-passphrase")
        other("network", "create", str(other.share), *create)
        stick.write_bytes((next(other.share.glob("charter/1.charter.*"))).read_bytes())
    result = run_as(peer, BOB, "charter", "sign", str(stick), "--to", str(output), code=2)
    assert result.stderr.count("\n") == 1
    peer("charter", "publish", str(stick), code=2)
    assert not output.exists()
    assert len(list(peer.share.rglob("*.sig"))) == 1


@pytest.mark.integration
def test_replacing_a_stolen_steward_key_voids_the_charter_signed_by_the_thief(
    peer: PeerCli,
) -> None:
    """AUTH-17."""
    thief = PeerCli(peer.base / "thief")
    shutil.copytree(peer.home, thief.home)
    env = {"PEER_NETWORK": str(peer.share)}
    peer("charter", "goal", "add", "good", "We want what is good.")
    since = datetime.now(UTC).isoformat()
    thief("charter", "goal", "add", "bad", "We want what is bad.", env=env)
    peer.tick_all()
    assert len(peer("charter", "goal", "list", "--as", "core", "--json").json) == 2
    (bad,) = peer.share.glob("charter/3.charter.*")
    peer("steward", "reset", "kay", code=6)  # The first rosters predate the first-seen record.
    (change,) = peer("steward", "reset", "kay", "--since", since, "--json").json["changes"]
    assert (change["id"][:8], change["kept"]) == (bad.name.split(".")[2], False)
    peer.tick_all()
    goals = peer("charter", "goal", "list", "--as", "core", "--json").json
    assert [goal["id"] for goal in goals] == ["good"]
    result = thief("charter", "goal", "add", "worse", "We want what is worse.", env=env, code=6)
    assert "peer network show" in result.stderr
    assert list_pending(peer) == []
    peer.tick_all()
    assert peer("charter", "goal", "list", "--as", "core", "--json").json == goals
    peer("charter", "goal", "add", "better", "We want what is better.")
    peer("join", str(peer.share), "--name", "late")
    peer("member", "admit", "late")
    peer("tick", "--as", "late")
    goals = peer("charter", "goal", "list", "--as", "late", "--json").json
    assert [goal["id"] for goal in goals] == ["good", "better"], (
        "a newcomer must see the same goals"
    )


def test_old_steward_key_keeps_signing_until_enough_stewards_sign_its_replacement(
    peer: PeerCli,
) -> None:

    require_two_of_three(peer)
    peer("steward", "rotate", "--new-key", code=6)
    peer("halt", "scout")
    run_as(peer, ANN, "charter", "sign")
    (roster,) = list_pending(peer)  # It gives the cluster key to the new key.
    assert roster["signed"] == [ANN]
    peer("charter", "sign")
    assert list_pending(peer) == []
    peer("halt", "core")
    peer.tick_all()
    assert peer("tick", "--as", "core", "--json").json["state"] == "paused"


@pytest.mark.integration
def test_delegated_steward_cannot_exceed_scope_roles_or_member_limit(peer: PeerCli) -> None:
    """AUTH-4, AUTH-14, AUTH-15."""
    ann = create_steward(peer, ANN)
    peer("steward", "delegate", "lab", "--to", ann, "--members-max", "4")
    peer("join", str(peer.share), "--name", "dora")
    peer("join", str(peer.share), "--name", "emil")
    fingerprints = {
        name: peer("join", str(peer.share), "--name", name, "--json").json["fingerprint"]
        for name in ("dora", "emil")
    }
    run_as(peer, ANN, "member", "admit", "dora", "--fingerprint", fingerprints["dora"])
    result = run_as(
        peer, ANN, "member", "admit", "emil", "--fingerprint", fingerprints["emil"], code=6
    )
    assert "at most 4" in result.stderr
    run_as(peer, ANN, "charter", "goal", "add", "x", "We want x.", code=6)
    run_as(peer, ANN, "halt", code=6)
    run_as(peer, ANN, "steward", "delegate", "lab", "--to", ann, code=6)
    run_as(peer, ANN, "steward", "rotate", "--threshold", "1", code=6)
    run_as(peer, ANN, "halt", "scout")
    peer.tick_all()
    assert peer("tick", "--as", "scout", "--json").json["state"] == "paused"
    peer("steward", "delegate", "lab", "--revoke")
    run_as(peer, ANN, "resume", code=6)
    assert peer("tick", "--as", "scout", "--json").json["state"] == "paused"
    peer("resume")
    assert peer("tick", "--as", "scout", "--json").json["state"] == "idle"


def test_revoking_steward_warns_that_their_charter_stays_if_it_has_no_earlier_version(
    peer: PeerCli,
) -> None:
    """The first version of a charter has no earlier one to fall back on (AUTH-17)."""
    peer("steward", "delegate", "lab", "--to", create_steward(peer, ANN), "--role", "charter")
    run_as(peer, ANN, "charter", "goal", "add", "bad", "We want what is bad.", "--scope", "lab")
    result = peer("member", "revoke", ANN)
    assert result.stderr.count("signing:") == 2  # The revocation and the new cluster key.
    assert "stay in effect" in result.stderr
    assert "charter of lab" in result.stdout
    assert "peer steward reset ann" in result.stdout
    assert list_pending(peer) == []


def test_revoking_steward_lists_undone_actions_and_a_command_to_redo_their_revocation(
    peer: PeerCli,
) -> None:
    """AUTH-19."""
    roles = ("--role", "order", "--role", "revocation")
    peer("steward", "delegate", "lab", "--to", create_steward(peer, ANN), *roles)
    peer("halt", "core")
    run_as(peer, ANN, "resume", "core")
    run_as(peer, ANN, "member", "revoke", "scout")
    _, halted, restored, *_ = peer("member", "revoke", ANN).stdout.splitlines()
    assert halted.startswith("core@lab is halted again")
    peer(*shlex.split(restored.split("`")[1])[1:])
    assert "scout      no active key" in peer("network", "show").stdout


def test_revoked_member_is_locked_out_and_its_messages_in_transit_are_quarantined(
    peer: PeerCli,
) -> None:
    """AUTH-19."""
    peer("send", "--as", "core", "scout", "read this")
    result = peer("member", "revoke", "core", "--reason", "its laptop was stolen")
    assert "only a reset can undo" in result.stderr
    again = peer("member", "revoke", "core", "--json")
    assert again.stderr == "", "the revocation must not be signed twice"
    assert len(list(peer.share.glob("charter/revocation.*"))) == 1
    assert peer("tick", "--as", "scout", "--json").json["received"] == 0
    assert "PAGE-12" in peer("message", "quarantine", "list", "--as", "scout").stdout
    assert "compromised" in peer("tick", "--as", "core", code=6).stderr
    assert "peer steward rotate --remove kay" in peer("member", "revoke", "kay", code=2).stderr
    peer("join", str(peer.share), "--name", "kay")
    peer("member", "admit", "kay", "--steward")
    error = peer("member", "revoke", "kay", code=2).stderr
    assert "peer steward rotate --remove kay" in error
    assert "peer member revoke kay@lab" in error, "both options must be offered"
    assert "kay@lab" in peer("member", "revoke", "kay@lab").stderr
    peer("member", "revoke", "nobody", code=3)


def test_revoked_key_cannot_be_readmitted_or_endorse_a_new_key(peer: PeerCli) -> None:
    """Its owner can return with a new key whose fingerprint is confirmed (AUTH-19, JOIN-3)."""
    thief = PeerCli(peer.base / "thief")
    shutil.copytree(peer.home / "peers", thief.home / "peers")
    peer("member", "revoke", "core", "--reason", "its laptop was stolen")
    assert "peer member rekey --as core" in peer("member", "admit", "core", code=2).stderr
    thief("member", "rekey", "--as", "core", env={"PEER_NETWORK": str(peer.share)})
    assert (
        "peer member admit core --rekey --fingerprint"
        in peer("member", "admit", "core", "--rekey", code=6).stderr
    )
    fresh = peer("member", "rekey", "--as", "core", "--json").json["fingerprint"]
    result = peer("member", "admit", "core", "--rekey", "--fingerprint", fresh)
    assert "signatures are invalid" in result.stderr
    peer("tick", "--as", "core")


def test_invalid_steward_arguments_fail_without_signing_anything(peer: PeerCli) -> None:

    before = sorted(path.name for path in peer.share.glob("charter/*"))
    ann = create_steward(peer, ANN)
    for args in (
        ("steward", "rotate"),
        ("steward", "rotate", "--add", "ann"),
        ("steward", "rotate", "--add", "ann:x"),
        ("steward", "rotate", "--add", ann, "--add", f"bob:{ann.partition(':')[2]}"),
        ("steward", "rotate", "--threshold", "x"),
        ("steward", "rotate", "--threshold", "0"),
        ("steward", "rotate", "--threshold", "²"),
        ("steward", "rotate", "--threshold", "2"),
        ("steward", "rotate", "--threshold", "kings=1"),
        ("steward", "rotate", "--remove", "kay"),
        ("steward", "rotate", "--remove", "nobody"),
        ("steward", "rotate", "--until", "soon"),
        ("steward", "delegate", "lab"),
        ("steward", "delegate", "lab", "--to", ann, "--revoke"),
        ("steward", "delegate", "lab..eu", "--to", ann),
        ("steward", "delegate", "lab", "--to", ann, "--role", "root"),
        ("steward", "delegate", "lab", "--to", ann, "--threshold", "2"),
        ("charter", "sign", "missing.toml"),
        ("charter", "sign", "--to", "x"),
        ("steward", "create", str(peer.share), "--name", "all", "--no-passphrase"),
        ("steward", "create", str(peer.share), "--name", "kay", "--no-passphrase"),
    ):
        peer(*args, code=2)
    peer("steward", "delegate", "lab", "--revoke", code=3)
    peer("steward", "reset", "nobody", code=3)
    fake = "abcde-fghi-jklm-nopqr-stuv-wxyz"
    create = ("steward", "create", str(peer.share), "--name", BOB, "--no-passphrase")
    run_as(peer, BOB, *create, "--root", fake, code=5)
    assert sorted(path.name for path in peer.share.glob("charter/*")) == before


@pytest.mark.integration
def test_approval_releases_item_only_after_two_of_three_stewards_sign(peer: PeerCli) -> None:
    """ASK-3, AUTH-16."""
    require_two_of_three(peer)
    draft = peer.base / "charter.toml"
    draft.write_text('[[policy]]\neffect = "publish"\nverdict = "approve"\n')
    peer("charter", "sign", str(draft), code=6)
    run_as(peer, ANN, "charter", "sign")
    joined = peer("join", str(peer.share), "--name", "kay", "--json").json
    peer("member", "admit", "kay", "--steward", "--fingerprint", joined["fingerprint"], code=6)
    run_as(peer, ANN, "charter", "sign")
    peer.tick_all()
    item_id = peer("knowledge", "add", "--as", "core", "copper conducts", "--json", code=6).json[
        "ids"
    ][0]
    peer("tick", "--as", "kay")
    assert "ann, bob" in peer("steward", "approve", item_id, code=6).stderr
    assert "ann, bob" in peer("steward", "approve", item_id, code=6).stderr, (
        "approving is idempotent"
    )
    (row,) = list_pending(peer)
    assert row["document"] == "decision for core@lab"
    peer.tick_all()
    assert peer("knowledge", "feed", "--as", "scout", "--json").json == []
    run_as(peer, BOB, "charter", "sign")
    peer.tick_all(2)
    assert [row["text"] for row in peer("knowledge", "feed", "--as", "scout", "--json").json] == [
        "copper conducts"
    ]


@pytest.mark.integration
def test_cosigning_in_terminal_requires_explicit_confirmation(peer: PeerCli) -> None:
    """Pressing Enter alone declines."""
    require_two_of_three(peer)
    peer("charter", "goal", "add", "x", "We want x.", code=6)
    ann = replace(peer, env={"PEER_HOME": str(peer.base / ANN)})
    _, output = run_in_terminal(
        ann, ("charter", "sign"), [("Sign charter of the whole network, version 2?", "")]
    )
    assert "We want x." in output
    assert len(list_pending(peer)) == 1
    code, _ = run_in_terminal(
        ann, ("charter", "sign"), [("Sign charter of the whole network, version 2?", "y")]
    )
    assert code == 0
    assert list_pending(peer) == []
