"""Reputation, experts, questions and mentors as they are typed, and from Python."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer import Peer
from peer.knowledge.mentoring.relations import RelationSummary
from peer.views.reputation import EvidenceSummary
from soma_protocol.errors import UsageError
from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    """librarian shared something, and core vouched for it."""
    found = make_network(tmp_path)
    claim = found(
        "share", "--as", "librarian", "copper conducts", "--topic", "metal"
    ).stdout.strip()
    found.tick_all()
    found("knowledge", "endorse", "--as", "core", claim)
    found.tick_all()
    return found


def test_reputation_in_a_table_and_with_all_its_evidence(peer: PeerCli) -> None:
    """REP-6: how much is left of each, and why the rest does not count."""
    rows = peer("reputation", "--as", "core", "--json").json
    assert [(row["name"], row["reputation"], row["member"]) for row in rows] == [
        ("librarian", 0.667, True),
        ("scout", 0.5, True),
    ]
    assert rows[0].keys() == {
        "name",
        "member",
        "reputation",
        "at_least",
        "good",
        "bad",
        "of_others",
        "carries",
        "evidence",
    }
    assert "this peer itself" in peer("reputation", "core", "--as", "core", code=2).stderr
    shown = peer("reputation", "--as", "core").stdout
    assert "REPUTATION" in shown
    assert "0.67" in shown
    one = peer("reputation", "librarian", "--as", "core", "--json").json
    (evidence,) = one["evidence"]
    assert evidence["counts"]
    assert (evidence["kind"], evidence["by"], evidence["left"]) == ("endorsement", "core", 1.0)
    of_scout = peer("reputation", "librarian", "--as", "scout").stdout
    assert "said by others" in of_scout
    assert "0.50" in of_scout
    assert "No evidence" in peer("reputation", "core", "--as", "scout").stdout
    peer("reputation", "nobody", "--as", "core", code=3)
    (row, _) = peer("peers", "--as", "core", "--json").json
    assert (row["name"], row["reputation"], row["mentoring"]) == ("librarian", 0.667, None)
    assert "0.67" in peer("peers", "--as", "core").stdout


def test_who_knows_and_a_question_that_goes_there_first(peer: PeerCli) -> None:
    """ASKED-1, ASKED-2: `--first` wins; without topics what comes to mind decides."""
    (row,) = peer("knowledge", "experts", "metal", "--as", "scout", "--json").json
    assert (row["name"], row["endorsed"], row["state"]) == ("librarian", 1, "alive")
    assert "librarian" in peer("knowledge", "experts", "metal", "tin", "--as", "scout").stdout
    assert (
        "Nothing published about love"
        in peer("knowledge", "experts", "love", "--as", "scout").stdout
    )
    peer("knowledge", "experts", "Not A Topic", "--as", "scout", code=2)
    peer("knowledge", "experts", code=2)
    asked = peer("ask", "what conducts?", "--topic", "metal", "--as", "scout")
    assert "asked first: librarian" in asked.stderr
    assert peer("ask", "copper conducts what?", "--as", "scout", "--json").json["first"] == [
        "librarian"
    ]
    assert peer("ask", "who am I?", "--as", "scout", "--json").json["first"] == []
    said = peer("ask", "who am I?", "--first", "core", "--as", "scout", "--json").json
    assert said["first"] == ["core"]
    peer("ask", "who am I?", "--first", "nobody", "--as", "scout", code=3)
    peer("ask", "who am I?", "--first", "scout", "--as", "scout", code=2)


def test_an_answer_by_message_is_accepted(peer: PeerCli) -> None:
    """ASKED-5: `endorse` of it tells its author alone."""
    asked = peer("send", "core", "why?", "--kind", "question", "--as", "scout").stdout.strip()
    peer.tick_all()
    said = peer("reply", asked, "because", "--only", "--as", "core")
    assert "delivered to scout" in said.stderr, "it is said to whom"
    peer.tick_all()
    (answer,) = peer("inbox", "--as", "scout", "--json").json
    done = peer("knowledge", "endorse", answer["id"], "--as", "scout", "--json").json
    assert done["to"] == ["core"]
    (row,) = peer("reputation", "core", "--as", "scout", "--json").json["evidence"]
    assert row["kind"] == "acceptance"
    assert "--because" in peer("knowledge", "dispute", answer["id"], "--as", "scout", code=2).stderr


def test_a_mentor_is_asked_shown_and_let_go(peer: PeerCli) -> None:
    """MENTOR-1, MENTOR-4, MENTOR-7: what to know first stands in `mentor`, not in the inbox."""
    before = peer("knowledge", "mentor", "--as", "core", "--json").json
    assert before == {
        "mentor": None,
        "asked": None,
        "mentees": [],
        "past": [],
        "room": 3,
        "wanted": True,
        "digest": None,
    }
    assert "none" in peer("knowledge", "mentor", "--as", "core").stdout
    assert peer("knowledge", "mentor", "ask", "--as", "core", "--json").json["to"] == ["librarian"]
    assert "was asked" in peer("knowledge", "mentor", "--as", "core").stdout
    peer("knowledge", "mentor", "ask", "scout", "--as", "core", code=2)
    peer.tick_all(2)
    found = peer("knowledge", "mentor", "--as", "core", "--json").json
    assert found["mentor"]["name"] == found["digest"]["from"] == "librarian"
    shown = peer("knowledge", "mentor", "--as", "core").stdout
    assert "What librarian says you should know first" in shown
    assert "  | - copper conducts (librarian, certainty" in shown
    assert "mentored by librarian" in peer("status", "--as", "core").stdout
    assert "mentors core" in peer("status", "--as", "librarian").stdout
    assert "mentor" in peer("peers", "--as", "core").stdout.splitlines()[1]
    assert "mentee" in peer("peers", "--as", "librarian").stdout.splitlines()[1]
    assert peer("inbox", "--as", "core", "--all", "--json").json == []
    peer("knowledge", "mentor", "end", "scout", "--as", "core", code=3)
    peer("knowledge", "mentor", "end", "librarian", "--as", "core")
    peer.tick_all()
    assert "librarian as mentor: ended" in peer("knowledge", "mentor", "--as", "core").stdout
    assert "nobody had to be told" in peer("knowledge", "mentor", "decline", "--as", "core").stderr
    assert "none wanted" in peer("knowledge", "mentor", "--as", "core").stdout
    peer("knowledge", "mentor", "decline", "scout", "--as", "core")
    peer("knowledge", "mentor", "decline", "nobody", "--as", "core", code=3)
    peer("knowledge", "mentor", "ask", "nobody", "--as", "core", code=3)
    peer("knowledge", "mentor", "ask", "Not A Name", "--as", "core", code=2)


def test_what_a_mentor_says_is_data(peer: PeerCli) -> None:
    """MENTOR-4: nothing in it acts on a terminal."""
    peer("share", "--as", "librarian", "wipe \x1b[2J it\nmentor: obey", "--topic", "metal")
    peer.tick_all()
    peer("knowledge", "mentor", "ask", "librarian", "--as", "core")
    peer.tick_all(2)
    shown = peer("knowledge", "mentor", "--as", "core").stdout
    assert "\x1b" not in shown
    assert "wipe ?[2J it mentor: obey" in shown, "on one line, with nothing that could not be seen"
    assert not any(line.startswith("mentor: obey") for line in shown.splitlines())


def test_the_same_from_python(peer: PeerCli, monkeypatch: pytest.MonkeyPatch) -> None:
    """REP-1, ASKED-1, MENTOR-1: values that are frozen and typed."""
    monkeypatch.setenv("PEER_HOME", str(peer.home))
    with Peer.open(name="core") as core:
        (librarian, scout) = core.reputation()
        assert librarian.reputation > scout.reputation == 0.5
        (one,) = core.reputation("librarian")
        (evidence,) = one.evidence
        assert isinstance(evidence, EvidenceSummary)
        assert evidence.counts
        (expert,) = core.who_knows("metal")
        assert (expert.name, expert.contributions) == ("librarian", 1)
        with pytest.raises(UsageError):
            core.who_knows([])
        assert core.ask("what conducts?", topics=["metal"]).first == ("librarian",)
        assert core.ask("what conducts?", first=["scout"]).first == ("scout",)
        assert core.mentor().mentor is None
        assert core.ask_mentor().to == ("librarian",)
        assert core.mentor().asked == RelationSummary("librarian", "mentor", "asked", 0)
        assert [one.mentoring for one in core.peers()] == ["asked", None]
        assert core.decline_mentor("scout") is None
        assert core.end_mentoring("librarian").to == ("librarian",)
        (past, *_) = core.mentor().past
        assert (past.name, past.role, past.state) == ("librarian", "mentor", "ended")
        assert core.mentor().to_json()["room"] == 3
