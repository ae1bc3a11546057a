"""CLI tests with several stewards: adding and removing them, delegations and stolen keys."""

from __future__ import annotations

import shlex
import shutil
from pathlib import Path

import pytest

from tests.support.governance.steward_cli import (
    ANN,
    BOB,
    create_steward,
    run_as,
)
from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.mark.integration
def test_delegated_steward_cannot_exceed_scope_or_roles(peer: PeerCli) -> None:
    """AUTH-4."""
    ann = create_steward(peer, ANN)
    peer("steward", "delegate", "lab", "--to", ann)
    joined = peer("join", str(peer.share), "--name", "dora", "--json").json
    run_as(peer, ANN, "member", "admit", "dora", "--fingerprint", joined["fingerprint"])
    run_as(peer, ANN, "charter", "goal", "add", "x", "We want x.", code=6)
    run_as(peer, ANN, "halt", code=6)
    run_as(peer, ANN, "steward", "delegate", "lab", "--to", ann, code=6)
    run_as(peer, ANN, "steward", "rotate", "--remove", "kay", code=6)
    run_as(peer, ANN, "halt", "scout")
    peer.tick_all()
    assert peer("tick", "--as", "scout", "--json").json["state"] == "paused"
    peer("steward", "delegate", "lab", "--revoke")
    run_as(peer, ANN, "resume", code=6)
    assert peer("tick", "--as", "scout", "--json").json["state"] == "paused"
    peer("resume")
    assert peer("tick", "--as", "scout", "--json").json["state"] == "idle"


@pytest.mark.costly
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


@pytest.mark.costly
def test_revoked_member_is_locked_out_and_its_messages_in_transit_are_quarantined(
    peer: PeerCli,
) -> None:
    """AUTH-19."""
    peer("send", "--as", "core", "scout", "read this")
    result = peer("member", "revoke", "core", "--reason", "its laptop was stolen")
    assert "permanently" in result.stderr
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
    assert "kay@lab" in peer("member", "revoke", "kay@lab").stdout
    peer("member", "revoke", "nobody", code=3)


@pytest.mark.costly
def test_revoked_key_cannot_be_readmitted_or_endorse_a_new_key(peer: PeerCli) -> None:
    """Its owner can return with a new key whose fingerprint is confirmed (AUTH-19, JOIN-2)."""
    thief = PeerCli(peer.base / "thief")
    shutil.copytree(peer.home / "peers", thief.home / "peers")
    peer("member", "revoke", "core", "--reason", "its laptop was stolen")
    assert "peer join --rekey --as core" in peer("member", "admit", "core", code=2).stderr
    thief("join", "--rekey", "--as", "core", env={"PEER_NETWORK": str(peer.share)})
    assert (
        "peer member admit core --rekey --fingerprint"
        in peer("member", "admit", "core", "--rekey", code=6).stderr
    )
    fresh = peer("join", "--rekey", "--as", "core", "--json").json["fingerprint"]
    result = peer("member", "admit", "core", "--rekey", "--fingerprint", fresh)
    assert "signatures are invalid" in result.stderr
    peer("tick", "--as", "core")


@pytest.mark.costly
def test_invalid_steward_arguments_fail_without_signing_anything(peer: PeerCli) -> None:

    before = sorted(path.name for path in peer.share.glob("charter/*"))
    ann = create_steward(peer, ANN)
    for args in (
        ("steward", "rotate"),
        ("steward", "rotate", "--add", "ann"),
        ("steward", "rotate", "--add", "ann:x"),
        ("steward", "rotate", "--add", ann, "--add", f"bob:{ann.partition(':')[2]}"),
        ("steward", "rotate", "--remove", "kay"),
        ("steward", "rotate", "--remove", "nobody"),
        ("steward", "rotate", "--until", "soon"),
        ("steward", "delegate", "lab"),
        ("steward", "delegate", "lab", "--to", ann, "--revoke"),
        ("steward", "delegate", "lab..eu", "--to", ann),
        ("steward", "delegate", "lab", "--to", ann, "--role", "root"),
        ("charter", "sign", "missing.toml"),
        ("steward", "create", str(peer.share), "--name", "all", "--no-passphrase"),
        ("steward", "create", str(peer.share), "--name", "kay", "--no-passphrase"),
    ):
        peer(*args, code=2)
    peer("steward", "delegate", "lab", "--revoke", code=3)
    peer("steward", "reset", "--drop", "nobody", code=3)
    fake = "abcde-fghi-jklm-nopqr-stuv-wxyz"
    create = ("steward", "create", str(peer.share), "--name", BOB, "--no-passphrase")
    run_as(peer, BOB, *create, "--fingerprint", fake, code=5)
    assert sorted(path.name for path in peer.share.glob("charter/*")) == before


@pytest.mark.costly
def test_revoking_steward_warns_that_their_charter_stays_if_it_has_no_earlier_version(
    peer: PeerCli,
) -> None:
    """The first version of a charter has no earlier one to fall back on (AUTH-17)."""
    peer("steward", "delegate", "lab", "--to", create_steward(peer, ANN), "--role", "charter")
    run_as(peer, ANN, "charter", "goal", "add", "bad", "We want what is bad.", "--scope", "lab")
    result = peer("member", "revoke", ANN)
    assert result.stderr.count("signing:") == 2  # The revocation and the new cluster key.
    assert "peer steward reset" in result.stdout
