"""Several stewards on several machines, as they type: thresholds, parts, sticks, stolen keys."""

from __future__ import annotations

import shlex
import shutil
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from peer import Peer
from tests.cli.test_stewards import at_terminal
from tests.support.peer_cli import CliResult, PeerCli, make_network

ANN = "ann"
BOB = "bob"


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def as_(peer: PeerCli, name: str, *words: str, code: int = 0) -> CliResult:
    """The same person at another machine, with a home of its own."""
    return peer(*words, code=code, env={"PEER_HOME": str(peer.base / name)})


def steward(peer: PeerCli, name: str) -> str:
    """A key for one more steward, on another machine; NAME:KEY."""
    said = as_(peer, name, "steward", "create", str(peer.share), "--name", name, "--no-passphrase")
    first = said.stdout.splitlines()[0]
    assert first.startswith(f"{name}:")
    return first


def two_of_three(peer: PeerCli) -> None:
    """kay, ann and bob; two of them sign together."""
    added = [word for name in (ANN, BOB) for word in ("--add", steward(peer, name))]
    assert (
        "one more of ann, bob"
        in peer("steward", "rotate", *added, "--threshold", "2", code=6).stderr
    )
    said = as_(peer, ANN, "charter", "sign", "--json").json
    assert [row["document"] for row in said] == [
        "stewards of the whole network, version 2",
        "charter of the whole network, version 1",
        "members of lab, version 4",
    ]
    assert [row["waits"] for row in said] == [None] * 3


def waiting(peer: PeerCli) -> list[Any]:
    found: list[Any] = peer("charter", "waiting", "--json").json
    return found


def test_two_of_three(peer: PeerCli) -> None:
    """AUTH-16, LAYOUT-11: a document waits on the share, says who is missing, and then holds."""
    two_of_three(peer)
    assert waiting(peer) == []
    assert not list(peer.share.rglob("*.sig")), "nothing is left of the parts"
    peer.tick_all()
    assert peer("network", "show", "--as", "core", "--json").json["root_version"] == 2
    assert "one more of ann, bob" in peer("goal", "add", "x", "We want x.", code=6).stderr
    again = peer("goal", "add", "x", "We want x.", code=6).stderr
    assert "kay signed that already; it waits for one more of ann, bob" in again
    peer.tick_all()
    assert peer("goal", "list", "--as", "core", "--json").json == []
    (row,) = waiting(peer)
    assert row["document"] == "charter of the whole network, version 2"
    assert (row["signed"], row["more"]) == (["kay"], 1)
    assert row["missing"] == ["ann", "bob"]
    assert any("We want x." in line for line in row["lines"])
    said = as_(peer, BOB, "charter", "sign")
    assert "We want x." in said.stderr, "what is signed is told first"
    assert "in force" in said.stdout
    peer.tick_all()
    assert [goal["id"] for goal in peer("goal", "list", "--as", "core", "--json").json] == ["x"]
    assert "Nothing waits" in as_(peer, ANN, "charter", "sign").stdout


def test_what_is_new_is_told_also_when_the_root_changes_with_it(peer: PeerCli) -> None:
    """What this steward completes first must not hide the versions before from what is next."""
    peer("goal", "add", "x", "We want x.")
    peer("goal", "add", "y", "We want y.")
    added = [word for name in (ANN, BOB) for word in ("--add", steward(peer, name))]
    peer("steward", "rotate", *added, "--threshold", "2", code=6)
    told = as_(peer, ANN, "charter", "sign").stderr
    assert "new: goal y" in told
    assert "goal x" not in told, "that was there before"
    assert "librarian" not in told


def test_a_halt_needs_one_and_going_on_needs_two(peer: PeerCli) -> None:
    """AUTH-16: any one of them can stop, and letting go needs the threshold."""
    two_of_three(peer)
    as_(peer, BOB, "halt", "core")
    peer.tick_all()
    assert peer("tick", "--as", "core", "--json").json["state"] == "paused"
    peer("resume", code=6)
    assert peer("tick", "--as", "core", "--json").json["state"] == "paused"
    as_(peer, ANN, "charter", "sign")
    assert peer("tick", "--as", "core", "--json").json["state"] == "idle"


def test_a_steward_is_told_of_what_waits_for_signatures(peer: PeerCli) -> None:
    two_of_three(peer)
    peer.tick_all()
    assert "`peer charter waiting`" in as_(peer, ANN, "status", code=3).stderr, "she has no mailbox"
    peer.env["PEER_NAME"] = "scout"
    assert "signature" not in peer("attention").stdout
    as_(peer, BOB, "halt", "core")
    as_(peer, BOB, "resume", code=6)
    for command in ("status", "attention"):
        assert "1 document waits for the signature of kay" in peer(command).stdout
    peer("charter", "sign")
    assert "signature" not in peer("attention").stdout
    peer("goal", "add", "x", "We want x.", code=6)
    assert "- 1 document waits for the signature of ann, bob" in peer("attention").stdout


def test_a_mailbox_knows_of_them_for_pages_and_programs_and_it_is_said_once(peer: PeerCli) -> None:
    two_of_three(peer)
    peer("join", str(peer.share), "--name", "kay")
    peer("admit", "kay", "--steward", code=6)
    as_(peer, ANN, "charter", "sign")
    peer("tick", "--as", "kay")
    as_(peer, BOB, "halt", "core")
    as_(peer, BOB, "resume", code=6)
    text = "1 document waits for the signature of kay"
    with Peer.open(name="kay", home=str(peer.home)) as kay:
        assert text in [one.text for one in kay.notices() if one.level == "human"]
    for command in ("status", "attention", "report"):
        assert peer(command, "--as", "kay").stdout.count(text) == 1


def test_a_shared_folder_that_is_away_is_not_one_in_which_nothing_waits(peer: PeerCli) -> None:
    peer.env["PEER_NAME"] = "scout"
    peer.share.rename(peer.base / "away")
    assert "whether documents wait for signatures is not known" in peer("attention").stdout


def test_two_admissions_are_one_document(peer: PeerCli) -> None:
    """What a steward signed and what waits is what he goes on from; the part before it goes."""
    two_of_three(peer)
    for name in ("dora", "emil"):
        peer("join", str(peer.share), "--name", name)
        peer("admit", name, code=6)
    assert "signed that already" in peer("admit", "dora", code=6).stderr, "she is no member yet"
    assert "already" in peer("admit", "core").stdout
    (row,) = waiting(peer)
    assert row["document"] == "members of lab, version 5"
    assert len(list(peer.share.rglob("*.sig"))) == 1
    as_(peer, ANN, "charter", "sign", "--only", row["hash"][:8])
    members = peer("network", "show", "--json").json["members"]
    assert {"dora", "emil"} <= {member["name"] for member in members}


def test_an_invitation_counts_when_enough_have_signed_it(peer: PeerCli) -> None:
    """JOIN-6: the code is shown all the same, for it is shown only once."""
    two_of_three(peer)
    said = peer("invite", "codex", code=6)
    assert "it waits for" in said.stderr
    there = ("--home", str(peer.base / "laptop"))
    early = peer("join", str(peer.share), *said.stdout.split()[2:], *there, code=6)
    assert "have yet to sign" in early.stderr
    as_(peer, ANN, "charter", "sign")
    assert "is a member" in peer("join", str(peer.share), *said.stdout.split()[2:], *there).stdout


def test_a_halt_says_why_it_signs_more_than_the_order(peer: PeerCli) -> None:
    code = peer("invite", "dora", "--json").json["code"]
    as_(peer, "dora", "join", str(peer.share), "--code", code)
    order, members = peer("halt", "core").stderr.split(
        "also to be signed, because of an open invit"
    )
    assert "dora" not in order
    assert "dora" in members


def test_a_document_travels_on_a_stick(peer: PeerCli) -> None:
    """LAYOUT-11: a steward whose machine has no share signs a file; another one places it."""
    two_of_three(peer)
    peer("goal", "add", "x", "We want x.", code=6)
    as_(peer, BOB, "charter", "waiting")  # he has seen the network since he is a steward
    (part,) = peer.share.rglob("*.sig")
    stick = peer.base / "stick.sig"
    back = peer.base / "back.sig"
    shutil.copy(part, stick)
    away = peer.base / "away"
    peer.share.rename(away)
    as_(peer, BOB, "charter", "sign", str(stick), code=2)
    said = as_(peer, BOB, "charter", "sign", str(stick), "--to", str(back), "--json")
    assert "We want x." in said.stderr
    assert (said.json["more"], said.json["missing"]) == (0, [])
    away.rename(peer.share)
    assert peer("charter", "place", str(back), "--json").json["whole"] is True
    peer.tick_all()
    assert [goal["id"] for goal in peer("goal", "list", "--as", "core", "--json").json] == ["x"]


@pytest.mark.parametrize("what", ["nothing", "junk", "spoiled", "foreign"])
def test_a_stick_with_something_else(peer: PeerCli, what: str) -> None:
    """Nothing is signed and nothing placed."""
    two_of_three(peer)
    peer("goal", "add", "x", "We want x.", code=6)
    (part,) = peer.share.rglob("*.sig")
    stick = peer.base / "stick.sig"
    to = peer.base / "to"
    data = part.read_bytes()
    if what == "junk":
        stick.write_bytes(b'{"head":1}')
    elif what == "spoiled":
        stick.write_bytes(data.replace(b"We want x.", b"We want y."))
    elif what == "foreign":
        other = PeerCli(peer.base / "other")
        other.base.mkdir()
        create = ("--cluster", "lab", "--steward", "kay", "--no-passphrase")
        other("network", "create", str(other.share), *create)
        stick.write_bytes((next(other.share.glob("charter/1.charter.*"))).read_bytes())
    said = as_(peer, BOB, "charter", "sign", str(stick), "--to", str(to), code=2)
    assert said.stderr.count("\n") == 1
    peer("charter", "place", str(stick), code=2)
    assert not to.exists()
    assert len(list(peer.share.rglob("*.sig"))) == 1


def test_a_stolen_key_is_replaced_and_what_it_did_disowned(peer: PeerCli) -> None:
    """AUTH-17: what it signed counts no more under the next root, however high its number."""
    thief = PeerCli(peer.base / "thief")
    shutil.copytree(peer.home, thief.home)
    env = {"PEER_NETWORK": str(peer.share)}
    peer("goal", "add", "good", "We want what is good.")
    thief("goal", "add", "bad", "We want what is bad.", env=env)
    peer.tick_all()
    assert len(peer("goal", "list", "--as", "core", "--json").json) == 2
    (bad,) = peer.share.glob("charter/3.charter.*")
    told = peer("steward", "rotate", "--new-key", "--disown", str(bad)).stderr
    new, *again = told.split("to be signed:")[1:]
    assert "unchanged" not in new
    assert {"signed again so that newcomers accept it" in one for one in again} == {True}
    (charter,) = (one for one in again if "charter of" in one)
    digest = bad.name.split(".")[2]
    assert f"disowned, and never signed again: {digest}" in new
    assert f"WARNING: it takes the place of {digest}, which is disowned" in charter
    peer.tick_all()
    goals = peer("goal", "list", "--as", "core", "--json").json
    assert [goal["id"] for goal in goals] == ["good"]
    said = thief("goal", "add", "worse", "We want what is worse.", env=env, code=6)
    assert "may not sign" in said.stderr
    peer.tick_all()
    assert peer("goal", "list", "--as", "core", "--json").json == goals
    states = {row["file"]: row["state"] for row in peer("audit", "--json").json["history"]}
    assert states[f"charter/{bad.name}"] == "void"
    peer("goal", "add", "better", "We want what is better.")
    peer("join", str(peer.share), "--name", "late")
    peer("admit", "late")
    peer("tick", "--as", "late")
    goals = peer("goal", "list", "--as", "late", "--json").json
    assert [goal["id"] for goal in goals] == ["good", "better"], "a newcomer sees the same"


def test_a_new_key_waits_until_its_root_is_in_force(peer: PeerCli) -> None:
    """The old key goes on signing until then, and the new one from then on."""
    two_of_three(peer)
    peer("steward", "rotate", "--new-key", code=6)
    peer("halt", "scout")
    as_(peer, ANN, "charter", "sign")
    assert waiting(peer) == []
    peer("halt", "core")
    last = peer("audit", "--json").json["history"][-1]
    assert (last["signed_by"], last["state"]) == (["kay"], "in force")
    peer.tick_all()
    assert peer("tick", "--as", "core", "--json").json["state"] == "paused"


def test_a_delegated_steward_stays_within_his_bounds(peer: PeerCli) -> None:
    """AUTH-4, AUTH-14, AUTH-15: scope, roles and members; and what he gives on is no more."""
    ann = steward(peer, ANN)
    peer("steward", "delegate", "lab", "--to", ann, "--members-max", "4")
    peer("join", str(peer.share), "--name", "dora")
    peer("join", str(peer.share), "--name", "emil")
    found = {
        name: peer("join", str(peer.share), "--name", name, "--json").json["fingerprint"]
        for name in ("dora", "emil")
    }
    as_(peer, ANN, "admit", "dora", "--fingerprint", found["dora"])
    said = as_(peer, ANN, "admit", "emil", "--fingerprint", found["emil"], code=6)
    assert "5 members, 4 are allowed" in said.stderr
    as_(peer, ANN, "goal", "add", "x", "We want x.", code=6)
    as_(peer, ANN, "halt", code=6)
    as_(peer, ANN, "steward", "delegate", "lab", "--to", ann, code=6)
    as_(peer, ANN, "steward", "rotate", "--threshold", "1", code=6)
    as_(peer, ANN, "halt", "scout")
    peer.tick_all()
    assert peer("tick", "--as", "scout", "--json").json["state"] == "paused"
    peer("steward", "delegate", "lab", "--take-back")
    as_(peer, ANN, "resume", code=6)
    assert peer("tick", "--as", "scout", "--json").json["state"] == "paused"
    peer("resume")
    assert peer("tick", "--as", "scout", "--json").json["state"] == "idle"


def test_who_revokes_a_steward_is_warned_of_what_stays_in_force(peer: PeerCli) -> None:
    """AUTH-17: the first version has none to fall back on."""
    peer("steward", "delegate", "lab", "--to", steward(peer, ANN), "--role", "charter")
    as_(peer, ANN, "goal", "add", "bad", "We want what is bad.", "--scope", "lab")
    said = peer("revoke", ANN)
    assert said.stderr.count("to be signed:") == 1
    assert "stay in force" in said.stderr
    assert "1 document waits for your signature" in said.stdout
    listed = peer("charter", "waiting").stdout
    charter = peer("charter", "sign").stderr
    for text in (listed, charter):
        assert "WARNING: it rests on a key that was withdrawn" in text
    assert "goal bad" in charter


def test_who_revokes_a_steward_is_told_what_is_undone_and_how_to_redo_it(peer: PeerCli) -> None:
    """AUTH-19."""
    roles = ("--role", "order", "--role", "revocation")
    peer("steward", "delegate", "lab", "--to", steward(peer, ANN), *roles)
    peer("halt", "core")
    as_(peer, ANN, "resume", "core")
    as_(peer, ANN, "revoke", "scout")
    _, halted, counts, _ = peer("revoke", ANN).stdout.splitlines()
    assert halted.startswith("core@lab is halted again")
    peer(*shlex.split(counts.split("`")[1])[1:])
    assert "scout      no active key" in peer("network", "show").stdout


def test_a_revoked_member_counts_no_more(peer: PeerCli) -> None:
    """AUTH-19: what it signed and nobody has read is refused; it is told why."""
    peer("send", "--as", "core", "scout", "read this")
    said = peer("revoke", "core", "--because", "its laptop was stolen")
    assert "cannot be undone" in said.stderr
    again = peer("revoke", "core", "--json")
    assert again.stderr == "", "it is signed once"
    assert len(list(peer.share.glob("charter/revocation.*"))) == 1
    assert peer("tick", "--as", "scout", "--json").json["received"] == 0
    assert "PAGE-12" in peer("quarantine", "list", "--as", "scout").stdout
    assert "compromised" in peer("tick", "--as", "core", code=6).stderr
    assert "peer steward rotate --remove kay" in peer("revoke", "kay", code=2).stderr
    peer("join", str(peer.share), "--name", "kay")
    peer("admit", "kay", "--steward")
    either = peer("revoke", "kay", code=2).stderr
    assert "peer steward rotate --remove kay" in either
    assert "peer revoke kay@lab" in either, "it is never guessed who is meant"
    assert "kay@lab" in peer("revoke", "kay@lab").stderr
    peer("revoke", "nobody", code=3)


def test_a_revoked_key_lets_nobody_in(peer: PeerCli) -> None:
    """AUTH-19, JOIN-3: neither itself again nor, by its word, a new key; its owner comes back."""
    thief = PeerCli(peer.base / "thief")
    shutil.copytree(peer.home / "peers", thief.home / "peers")
    peer("revoke", "core", "--because", "its laptop was stolen")
    assert "peer rekey --as core" in peer("admit", "core", code=2).stderr
    thief("rekey", "--as", "core", env={"PEER_NETWORK": str(peer.share)})
    assert "not of this home" in peer("admit", "core", "--rekey", code=6).stderr
    fresh = peer("rekey", "--as", "core", "--json").json["fingerprint"]
    said = peer("admit", "core", "--rekey", "--fingerprint", fresh)
    assert "nothing that it signed counts" in said.stderr
    peer("tick", "--as", "core")


def test_who_types_nonsense(peer: PeerCli) -> None:
    """Each says what would have been right, and nothing is signed."""
    before = sorted(path.name for path in peer.share.glob("charter/*"))
    ann = steward(peer, ANN)
    for words in (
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
        ("steward", "delegate", "lab", "--to", ann, "--take-back"),
        ("steward", "delegate", "lab..eu", "--to", ann),
        ("steward", "delegate", "lab", "--to", ann, "--role", "root"),
        ("steward", "delegate", "lab", "--to", ann, "--threshold", "2"),
        ("charter", "sign", "missing.toml"),
        ("charter", "sign", "--to", "x"),
        ("steward", "create", str(peer.share), "--name", "all", "--no-passphrase"),
        ("steward", "create", str(peer.share), "--name", "kay", "--no-passphrase"),
    ):
        peer(*words, code=2)
    peer("steward", "delegate", "lab", "--take-back", code=3)
    peer("steward", "rotate", "--threshold", "1", "--disown", "9.charter.00000000.json", code=3)
    fake = "abcde-fghi-jklm-nopqr-stuv-wxyz"
    create = ("steward", "create", str(peer.share), "--name", BOB, "--no-passphrase")
    as_(peer, BOB, *create, "--root", fake, code=5)
    assert sorted(path.name for path in peer.share.glob("charter/*")) == before


def test_the_history_is_verified_from_the_share_alone(peer: PeerCli) -> None:
    """Every document with who signed it; what is missing, spoiled or forged ends with 1."""
    peer("goal", "add", "x", "We want x.")
    peer("halt", "core", "--because", "too warm")
    peer("resume")
    found = peer("audit", "--json").json
    assert found["problems"] == []
    said = [(row["document"], row["state"], row["because"]) for row in found["history"]]
    assert said[:3] == [
        ("root", "in force", None),
        ("charter", "superseded", None),
        ("roster", "superseded", None),
    ]
    assert said[-2:] == [("order", "lifted", "too warm"), ("order", "in force", None)]
    assert peer("audit", "--as", "core", "--json").json == found, "a peer's home says the same"
    (charter,) = peer.share.glob("charter/2.charter.*")
    data = charter.read_bytes()
    charter.write_bytes(data.replace(b"We want x.", b"We want y."))
    bad = peer("audit", "--json", code=1).json
    assert [line.split(":")[0] for line in bad["problems"]] == [f"charter/{charter.name}"]
    charter.write_bytes(data)
    (first,) = peer.share.glob("charter/1.charter.*")
    first.unlink()
    (problem,) = peer("audit", "--json", code=1).json["problems"]
    assert "not in the shared folder" in problem


def test_an_approval_needs_two_of_three(peer: PeerCli) -> None:
    """ASK-3, AUTH-16: a yes waits like any document, and the second steward completes the same."""
    two_of_three(peer)
    draft = peer.base / "charter.toml"
    draft.write_text('[[policy]]\neffect = "publish"\nverdict = "approve"\n')
    peer("charter", "sign", str(draft), code=6)
    as_(peer, ANN, "charter", "sign")
    joined = peer("join", str(peer.share), "--name", "kay", "--json").json
    peer("admit", "kay", "--steward", "--fingerprint", joined["fingerprint"], code=6)
    as_(peer, ANN, "charter", "sign")
    peer.tick_all()
    id_ = peer("share", "--as", "core", "copper conducts", "--json", code=6).json["ids"][0]
    peer("tick", "--as", "kay")
    assert "waits for one more of ann, bob" in peer("approve", id_, code=6).stderr
    assert "waits for one more of ann, bob" in peer("approve", id_, code=6).stderr, "the same again"
    (row,) = waiting(peer)
    assert row["document"] == "decision for core@lab"
    peer.tick_all()
    assert peer("feed", "--as", "scout", "--json").json == []
    as_(peer, BOB, "charter", "sign")
    peer.tick_all(2)
    assert [row["text"] for row in peer("feed", "--as", "scout", "--json").json] == [
        "copper conducts"
    ]


def test_at_a_terminal_who_signs_is_asked_of_each(peer: PeerCli) -> None:
    """What others began is signed by nobody who only pressed return."""
    two_of_three(peer)
    peer("goal", "add", "x", "We want x.", code=6)
    ann = replace(peer, env={"PEER_HOME": str(peer.base / ANN)})
    _, said = at_terminal(
        ann, ("charter", "sign"), [("Sign charter of the whole network, version 2?", "")]
    )
    assert "We want x." in said
    assert len(waiting(peer)) == 1
    code, _ = at_terminal(
        ann, ("charter", "sign"), [("Sign charter of the whole network, version 2?", "y")]
    )
    assert code == 0
    assert waiting(peer) == []
