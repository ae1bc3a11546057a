"""`peer charter goal`, `peer charter`, the preview before signing, and passphrase sources."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli, make_network
from tests.support.processes import ChildProcess

CREATE = ("--cluster", "lab", "--steward", "kay")
RULE = '\n[[policy]]\neffect = "publish"\nkind = "insight"\nverdict = "approve"\n'


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def write_draft(peer: PeerCli, extra_toml: str = "", *args: str) -> Path:
    """Write the effective charter to a draft file, followed by `extra_toml`."""
    file = peer.base / "charter.toml"
    file.write_text(peer("charter", "show", "--toml", *args).stdout + extra_toml)
    return file


@pytest.mark.integration
def test_added_goal_is_listed_in_its_scope_until_retired(peer: PeerCli) -> None:
    added = peer("charter", "goal", "add", "clean-stock", "Know what we have.", "--json").json
    assert added == {
        "goal": "clean-stock",
        "text": "Know what we have.",
        "state": "active",
        "scope": "*",
        "charter": 2,
        "changed": True,
    }
    again = peer("charter", "goal", "add", "clean-stock", "Know what we have.", "--json").json
    assert (again["changed"], again["charter"]) == (False, 2)
    peer("charter", "goal", "add", "dry", "Keep it dry.", "--scope", "core")
    peer.tick_all()
    wide = {"id": "clean-stock", "text": "Know what we have.", "scope": "*"}
    narrow = {"id": "dry", "text": "Keep it dry.", "scope": "core@lab"}
    assert [row["id"] for row in peer("status", "--as", "scout", "--json").json["goals"]] == [
        "clean-stock"
    ]
    shown = peer("charter", "show", "--as", "core", "--scope", "core", "--json").json
    assert [row["id"] for row in shown["goals"]] == ["dry"]
    status = peer("status", "--as", "core", "--json").json
    assert [row | {"signed": ""} for row in (wide, narrow)] == [
        row | {"signed": ""} for row in status["goals"]
    ]
    assert "clean-stock, dry" in peer("status", "--as", "core").stdout
    summary = peer("network", "show", "--json").json
    assert summary["goals"] == [wide, narrow]
    del summary["waiting"]  # Only a steward's home lists applicants.
    assert peer("network", "show", "--as", "scout", "--json").json == summary
    assert "Keep it dry." in peer("network", "show").stdout
    retired = peer("charter", "goal", "retire", "clean-stock", "--reason", "we know", "--json").json
    assert (retired["state"], retired["reason"], retired["charter"]) == ("retired", "we know", 3)
    assert peer("network", "show", "--json").json["goals"] == [narrow]
    (row,) = peer("charter", "show", "--json").json["goals"]
    assert (row["state"], row["reason"]) == ("retired", "we know")
    assert "we know" in peer("charter", "show").stdout
    assert peer("charter", "goal", "retire", "clean-stock", "--json").json["changed"] is False


@pytest.mark.costly
def test_goal_commands_reject_invalid_id_text_or_scope(peer: PeerCli) -> None:
    for id in ("Clean", "", "a b", "x" * 65, "-a"):
        peer("charter", "goal", "add", "--", id, "text", code=2)
    for text in ("", "  ", "two\nlines", "x" * 501, b"\xff"):
        peer("charter", "goal", "add", "a", text, code=2)
    peer("charter", "goal", "add", "a", "A.", "--scope", "nowhere", code=3)
    peer("charter", "goal", "add", "a", "A.")
    assert "'A.'" in peer("charter", "goal", "add", "a", "B.", code=2).stderr
    assert "peer charter show" in peer("charter", "goal", "retire", "b", code=3).stderr
    peer("charter", "goal", "retire", "a", "--reason", "two\nlines", code=2)


@pytest.mark.costly
def test_home_without_steward_key_lists_goals_but_cannot_sign(peer: PeerCli) -> None:
    peer("charter", "goal", "add", "a", "A.")
    peer.tick_all()
    (peer.home / "stewards").rename(peer.base / "stewards")
    assert [
        row["id"] for row in peer("charter", "show", "--as", "core", "--json").json["goals"]
    ] == ["a"]
    assert "`peer steward create" in peer("charter", "goal", "add", "b", "B.", code=3).stderr
    peer("charter", "goal", "retire", "a", code=3)
    file = write_draft(peer, RULE, "--as", "core")
    peer("charter", "sign", str(file), code=3)
    peer("charter", "show", "--as", "core", "--scope", "A B", code=2)
    peer("charter", "show", "--as", "core", "--scope", "eu", code=3)


@pytest.mark.costly
def test_edited_charter_draft_can_be_signed(peer: PeerCli) -> None:
    file = write_draft(peer, RULE)
    signed = peer("charter", "sign", str(file), "--json")
    assert signed.json == {"scope": "*", "version": 2, "changed": True}
    assert "publish insight: approve" in signed.stderr, "GOAL-3: shown before signing"
    again = peer("charter", "sign", str(file), "--json")
    assert (again.json["changed"], again.stderr) == (False, "")
    assert "policy 1" in peer("charter", "show").stdout
    charter = peer("charter", "show", "--json").json
    assert charter["policy"] == [{"effect": "publish", "kind": "insight", "verdict": "approve"}]
    assert charter["other_scopes"] == []
    peer.tick_all()
    assert peer("charter", "show", "--as", "core", "--json").json == charter
    milder = (
        file.read_text().replace('"approve"', '"allowed"').replace("replaces = 1", "replaces = 2")
    )
    file.write_text(milder)
    assert "removed: policy 1: publish insight: approve" in (
        peer("charter", "sign", str(file)).stderr
    )


def test_charter_draft_based_on_an_outdated_version_cannot_be_signed(peer: PeerCli) -> None:
    file = write_draft(peer, RULE)
    peer("charter", "goal", "add", "a", "A.")
    stderr = peer("charter", "sign", str(file), code=2).stderr
    assert "version 1" in stderr
    assert "version 2" in stderr
    assert [row["id"] for row in peer("charter", "show", "--json").json["goals"]] == ["a"]


@pytest.mark.costly
def test_first_charter_of_a_scope_starts_from_empty_draft(peer: PeerCli) -> None:
    peer("charter", "show", "--scope", "lab", code=3)
    file = write_draft(peer, RULE, "--scope", "lab")
    assert "replaces = 0" in file.read_text()
    stderr = peer("charter", "sign", str(file), "--scope", "*", code=2).stderr
    assert "lab" in stderr
    assert "--scope" in stderr
    assert peer("charter", "sign", str(file), "--json").json["scope"] == "lab"
    assert peer("charter", "show", "--json").json["other_scopes"] == ["lab"]
    assert "lab" in peer("charter", "show").stdout
    short = peer.base / "short.toml"
    short.write_text('values = ["Honesty."]\n')
    assert (
        peer("charter", "sign", str(short), "--scope", "core", "--json").json["scope"] == "core@lab"
    )


def test_invalid_charter_draft_is_rejected_naming_the_file(peer: PeerCli) -> None:
    file = peer.base / "x.toml"
    for text in ("goals = ", '[[policy]]\neffect = "send"\nverdict = "aprove"\n', "a = 1"):
        file.write_text(text)
        assert "x.toml, line " in peer("charter", "sign", str(file), code=2).stderr
    file.write_bytes(b"caf\xe9")
    assert "UTF-8" in peer("charter", "sign", str(file), code=2).stderr
    peer("charter", "sign", "missing.toml", code=2)
    peer("charter", "sign", code=2)
    peer("charter", "show", "--toml", "--json", code=2)
    file.write_bytes(b"\xef\xbb\xbf" + b'values = ["Honesty."]\r\n')
    assert peer("charter", "sign", str(file), "--json").json["changed"] is True


@pytest.mark.costly
def test_control_characters_in_charter_are_escaped(peer: PeerCli) -> None:
    file = peer.base / "x.toml"
    file.write_text('[[goals]]\nid = "a"\ntext = "\\u001b[2J\\u202enot"\n')
    printed = peer("charter", "sign", str(file)).stderr + peer("charter", "show").stdout
    printed += peer("charter", "show", "--toml").stdout
    printed += peer("charter", "show").stdout + peer("network", "show").stdout
    assert "\x1b" not in printed
    assert "\u202e" not in printed
    assert "<1b>" in printed


@pytest.mark.costly
def test_signing_commands_preview_document_on_stderr(peer: PeerCli) -> None:
    """GOAL-3."""
    assert "halts core@lab: x" in (peer("halt", "core", "--reason", "x").stderr)
    result = peer("resume", "--json")
    assert "lifts the order" in result.stderr
    assert result.json["lifted"] == 1
    peer("join", str(peer.share), "--name", "new")
    admitted = peer("member", "admit", "new", "--json")
    assert f"new: new with the key {admitted.json['fingerprint']}" in admitted.stderr
    assert "core" not in admitted.stderr, "existing members are not listed"
    assert peer("member", "admit", "new").stderr == "", "nothing is signed"


def test_document_to_sign_is_previewed_before_the_passphrase_is_needed(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    (tmp_path / "right").write_text("correct horse\n")
    peer("network", "create", str(peer.share), *CREATE, "--passphrase-file", "right")
    stderr = peer("charter", "goal", "add", "a", "A.", code=6).stderr
    assert "new: goal a: A." in stderr
    assert peer("charter", "show", "--json").json["goals"] == []


@pytest.mark.costly
def test_passphrase_is_read_from_stdin(tmp_path: Path) -> None:
    """GOAL-3: a wrong passphrase exits with 6."""
    peer = PeerCli(tmp_path)
    right = "correct horse"
    share = str(peer.share)
    fd = ("--passphrase-file", "-")
    assert peer("network", "create", share, *CREATE, *fd, "--json", stdin=right).json["encrypted"]
    peer("join", share, "--name", "core")
    assert (
        "wrong passphrase"
        in peer("member", "admit", "core", *fd, stdin="battery staple", code=6).stderr
    )
    assert (
        peer("member", "admit", "core", *fd, "--json", stdin=f"{right}\n").json["changed"] is True
    )
    (tmp_path / "right").write_text(f"{right}\r\n")
    peer("halt", "--passphrase-file", "right")
    assert peer("resume", *fd, "--json", stdin=right).json["lifted"] == 1
    assert (
        peer("charter", "goal", "add", "a", "A.", *fd, "--json", stdin=right).json["changed"]
        is True
    )


@pytest.mark.integration
def test_passphrase_written_to_pipe_in_chunks_is_read_completely(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    (tmp_path / "right").write_text("correct horse\n")
    peer("network", "create", str(peer.share), *CREATE, "--passphrase-file", "right")
    read_fd, write_fd = os.pipe()
    with ChildProcess(
        peer.build_argv("charter", "goal", "add", "a", "A.", "--passphrase-file", "-"),
        env=peer.environment,
        cwd=peer.base,
        stdin=read_fd,
        stderr=subprocess.PIPE,
    ) as process:
        os.close(read_fd)
        for piece in (b"correct ", b"hor", b"se\n"):
            os.write(write_fd, piece)
        os.close(write_fd)
        assert process.wait(60) == 0


def test_invalid_or_conflicting_passphrase_source_is_usage_error(
    peer: PeerCli, tmp_path: Path
) -> None:
    base = tmp_path / "encrypted"
    base.mkdir()
    other = PeerCli(base)
    create = ("network", "create", str(other.share), *CREATE)
    other(*create, "--passphrase-file", "missing", code=2)
    for text in ("", "x" * 4097):
        assert "4096" in other(*create, "--passphrase-file", "-", stdin=text, code=2).stderr
    other(*create, "--passphrase-file", "-", "--no-passphrase", stdin="x", code=2)
    assert not other.share.exists()


@pytest.mark.costly
def test_value_is_added_replaced_and_retired_by_its_id(peer: PeerCli) -> None:
    value = ("charter", "value")
    (peer.base / "draft.toml").write_text('values = ["Be kind."]\n')
    peer("charter", "sign", "draft.toml")
    assert peer(*value, "add", "consent", "Ask first.", "--json").json["changed"]
    assert not peer(*value, "add", "consent", "Ask first.", "--json").json["changed"]
    peer(*value, "add", "thrift", "Spend little.")
    peer(*value, "add", "consent", "Never buy lists.")
    values = ["Be kind.", "consent: Never buy lists.", "thrift: Spend little."]
    assert peer("charter", "--json").json["values"] == values
    peer(*value, "retire", "consent")
    peer(*value, "retire", "consent", code=3)
    assert peer("charter", "--json").json["values"] == values[::2]


def test_value_commands_refuse_bad_input_and_agents(peer: PeerCli) -> None:
    for arguments in (["Be kind."], ["Kind", "Be kind."], ["kind", " "], ["kind", "x" * 499]):
        peer("charter", "value", "add", *arguments, code=2)
    agent = {"PEER_AGENT": "core"}
    peer("charter", "value", "add", "kind", "Be kind.", env=agent, code=6)
    peer("charter", "value", "retire", "kind", env=agent, code=6)
    assert peer("charter", "show", "--json", env=agent).json["values"] == []
