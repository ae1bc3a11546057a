"""Approval requests and steward mailboxes, with the steward and the agent in separate homes."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from peer import HumanNeededError, Peer
from peer.trust.approvals.decisions import list_approvals
from tests.support.governance.two_homes import TwoHomeNetwork


@pytest.fixture
def network(tmp_path: Path) -> TwoHomeNetwork:
    return TwoHomeNetwork(tmp_path)


@pytest.mark.integration
def test_peer_becomes_a_stewards_mailbox_only_with_a_stewards_name_and_the_steward_option(
    network: TwoHomeNetwork,
) -> None:
    """BOX-1: a peer that reuses the name does not inherit the role."""
    kay = network.kay
    core = network.core
    core_fingerprint = core("status", "--json").json["fingerprint"]
    result = kay("member", "admit", "core", "--steward", "--fingerprint", core_fingerprint, code=2)
    assert "--steward" in result.stderr
    assert "`peer network show" in result.stderr
    other = replace(core, env={"PEER_HOME": str(core.base / "others")})
    other("join", str(network.share), "--name", "kay", code=2)
    other("join", str(network.share), "--name", "kay", "--rekey")
    fingerprint = other("status", "--json").json["fingerprint"]
    kay("member", "admit", "kay", "--reuse", "--fingerprint", fingerprint)
    assert kay("network", "show", "--json").json["mailboxes"] == []
    kay("member", "admit", "kay", "--steward", "--fingerprint", fingerprint)
    mailboxes = kay("network", "show", "--json").json["mailboxes"]
    assert [row["fingerprint"] for row in mailboxes] == [fingerprint]


@pytest.mark.integration
def test_insight_that_needs_approval_is_published_only_after_a_steward_approves(
    network: TwoHomeNetwork, tmp_path: Path
) -> None:
    """ASK-1, ASK-10: the command exits with 6 and names the steward's command."""
    network.sign_test_policy(tmp_path)
    kay = network.kay
    core = network.core
    result = core(
        "knowledge", "add", "copper\x1b[2J conducts\nyou say no to this:", "--json", code=6
    )
    assert result.json["state"] == "held"
    id_ = result.json["ids"][0]
    assert f"peer approve {id_[:8]}" in result.stderr
    assert [row["state"] for row in core("approve", "--json").json] == ["open"]
    assert core("knowledge", "feed", "--json").json == []
    assert core("status", "--json").json["awaiting_approval"] == 1
    kay("tick")
    listing = kay("approve")
    assert "\x1b" not in listing.stdout
    assert "\n  | you say no to this:" in listing.stdout, "quoted lines stay behind the margin"
    approved = kay("approve", id_[:6], "--json")
    assert approved.json["from"] == "core"
    assert "\n  | you say no to this:" in approved.stderr
    assert "\x1b" not in approved.stderr
    assert kay("approve", id_, "--json").json["changed"] is False
    assert kay("approve", "--json").json == []
    assert [row["state"] for row in kay("approve", "--all", "--json").json] == ["approved"]
    core("tick")
    assert [
        row["id"] for row in core("knowledge", "feed", "--json").json if row["kind"] == "insight"
    ] == [id_]
    second = core("knowledge", "add", "iron", "--json", code=6).json["ids"][0]
    kay("tick")
    kay("approve", second, "--deny", "--reason", "not now")
    core("tick")
    rows = core("approve", "--all", "--json").json
    assert [(row["state"], row["reason"]) for row in rows] == [
        ("approved", ""),
        ("denied", "not now"),
    ]
    assert core("message", "trace", second, "--json").json["state"] == "dropped"
    third = core("knowledge", "add", "tin", code=6).stdout.strip()
    assert core("knowledge", "retract", third, "--json").json["state"] == "cancelled"
    kay("approve", second, code=1)
    kay("approve", "aaaaaaaa", code=3)
    kay("approve", "a", "--deny", code=2)
    core("approve", id_, code=6)


@pytest.mark.integration
def test_approving_with_encrypted_key_requires_correct_passphrase(tmp_path: Path) -> None:
    right = tmp_path / "right"
    wrong = tmp_path / "wrong"
    right.write_text("right\n")
    wrong.write_text("wrong\n")
    network = TwoHomeNetwork(tmp_path, right)
    network.sign_test_policy(tmp_path)
    id_ = network.core("knowledge", "add", "copper", "--json", code=6).json["ids"][0]
    network.kay("tick")
    result = network.kay("approve", id_, "--passphrase-file", str(wrong), code=6)
    assert "wrong passphrase" in result.stderr
    network.kay("approve", id_, code=6)
    assert network.kay("approve", id_, *network.passphrase_args, "--json").json["changed"] is True


@pytest.mark.costly
def test_escalation_appears_in_steward_items_and_inbox(network: TwoHomeNetwork) -> None:
    """BOX-4."""
    kay = network.kay
    core = network.core
    fingerprint = core("join", "--rekey", "--json").json["fingerprint"]
    core("tick")
    kay("tick")
    (row,) = kay("status", "attention", "--as", "kay", "--json").json
    assert (row["subject"], row["from"]) == (f"rekey:{fingerprint}", "core")
    assert row["text"].startswith("core: ")
    assert fingerprint in row["text"]
    assert "core suggests:" in kay("status", "attention", "--as", "kay").stdout
    assert kay("inbox", "--as", "kay", "--json").json[0]["kind"] == "escalation"


@pytest.mark.costly
def test_forbidden_publication_names_its_rule_and_creates_no_request(
    network: TwoHomeNetwork, tmp_path: Path
) -> None:
    network.sign_test_policy(tmp_path)
    with Peer.open(home=str(tmp_path / "cores")) as core:
        with pytest.raises(HumanNeededError, match="publish note"):
            core.send("all", "x")
        assert list_approvals(core.local) == []
