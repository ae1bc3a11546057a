"""The results of a question that leaves its cluster: for people, under attack, and after a kill."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer import Peer, Turn
from peer.agents.definition.config import AgentConfig, save_agent_config
from peer.agents.teammates.asking import ask_question
from peer.agents.turn import run_turn_in_process
from peer.bus.mail.replies import resolve_opinion_target
from peer.home.local_peer import LocalPeer
from peer.interfaces.operations.knowledge.search import recall
from peer.knowledge.questions import history
from peer.knowledge.questions.findings import find_referral
from peer.service.tick import linked_questions
from peer.trust.governance.muting import set_muted
from peer.trust.policy import Action, find_allowed_ids
from soma_protocol import canonical
from soma_protocol.messages import Answer, Insight, Note, Question, Research
from soma_protocol.page import ALL
from soma_protocol.records import replace
from tests.support import homes
from tests.support.links import make_linked_clusters, publish_forgery, read_inbox, run_all_rounds

pytestmark = pytest.mark.integration

QUESTION = "What is the rated load of the Kalomi crane?"
FACT = "The rated load of the Kalomi crane is 40 t."
RELATED = "The Kalomi crane was serviced in March."


class Sites:
    """Two sites below `top`, each with the agent `ada`. The far one has shared a text."""

    def __init__(self, directory: Path, text: str) -> None:
        self.networks = make_linked_clusters("near.top", "top", "far.top")
        self.near, self.top, self.far = self.networks
        self.directory = directory
        self.asker, self.expert = self.near.peers["ada"], self.far.peers["ada"]
        self.near.form_squad()
        self.configure(self.asker, linked_insights=True)
        self.configure(self.expert)
        [self.insight_id] = self.far.send("ada", ALL, Insight(text=text)).ids
        self.sync()

    def configure(self, agent: LocalPeer, **options: Any) -> None:
        config = AgentConfig(
            directory=str(self.directory), function="a.py:turn", exports_insights=True, **options
        )
        with agent.home.transaction():
            save_agent_config(agent.home, replace(config, confirmed_runner=config.runner))

    def sync(self, rounds: int = 5) -> None:
        for _ in range(rounds):
            self.near.clock.advance(10_000)
            run_all_rounds(self.networks, 1, hours=0)

    def ask(self) -> str:
        """Let the near agent ask everyone in a turn, and return the question's id."""
        self.near.send("core", "ada", Note(text="Begin."))
        self.near.tick("ada")
        ids = []
        run_turn_in_process(
            self.asker, lambda turn: ids.append(turn.ask("all", QUESTION)), Peer.from_local
        )
        return ids[0]

    def continue_asker(self) -> list[Turn]:
        """Run the near agent's due turns, and return them."""
        turns: list[Turn] = []
        while run_turn_in_process(self.asker, turns.append, Peer.from_local):
            self.near.tick("ada")
        return turns


def test_person_gets_a_match_once_and_no_model_gets_it(tmp_path: Path) -> None:
    """ASKED-130."""
    sites = Sites(tmp_path, FACT)
    person = sites.near.peers["core"]
    assert recall.run(person, {"query": ["crane"]}).warnings
    assert not recall.run(sites.top.peers["core"], {"query": ["crane"]}).warnings
    [question_id] = ask_question(person, QUESTION).ids
    sites.sync(8)
    answer, note = read_inbox(person)
    assert (answer.sender, answer.re, note.re) == ("ada@far.top", question_id, question_id)
    assert FACT in answer.text
    assert find_allowed_ids(person, Action.SHOW_TEXT, homes.list_inbox(person)) == {note.id}
    assert resolve_opinion_target(person, answer.id)[1].id == sites.insight_id


def test_only_a_bridge_can_end_the_search(tmp_path: Path) -> None:
    sites = Sites(tmp_path, FACT)
    asked = sites.ask()
    sites.near.send("core", ALL, Research(step="searched"), re=asked, thread=asked)
    sites.near.tick("ada")
    assert not sites.continue_asker()


def test_kill_during_the_delivery_neither_loses_nor_repeats_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def kill(*_: object) -> None:
        raise KeyboardInterrupt

    sites = Sites(tmp_path, FACT)
    sites.ask()
    with monkeypatch.context() as patch:
        patch.setattr(linked_questions, "deliver_findings", kill)
        with pytest.raises(KeyboardInterrupt):
            sites.sync()
    sites.sync(2)
    assert len(sites.continue_asker()) == 1
    sites.far.send("ada", ALL, Insight(text=f"{QUESTION} Nothing."))
    sites.sync()
    assert not sites.continue_asker()


@pytest.mark.parametrize("is_muted", [False, True])
def test_only_the_first_answer_of_the_expert_counts(tmp_path: Path, is_muted: bool) -> None:
    """ASKED-131."""
    sites = Sites(tmp_path, RELATED)
    sites.configure(sites.expert, answer_linked=2)
    sites.sync()
    asked = sites.ask()
    sites.sync()
    referral, _ = find_referral(sites.asker, asked)
    assert referral is not None
    reply: dict[str, Any] = {"re": referral.id, "thread": asked}
    publish_forgery(
        sites.near.peers["to-top"], "ada@far.top", Answer(text="1 t"), ("a@top",), **reply
    )
    sites.far.send("core", "ada@near.top", Answer(text="2 t"), **reply)
    sites.sync()
    assert not sites.continue_asker()
    run_turn_in_process(sites.expert, lambda turn: FACT, Peer.from_local)
    sites.sync()
    assert asked in history.find_closed_ids(sites.asker, homes.list_nodes(sites.asker, "question"))
    if is_muted:
        set_muted(sites.asker.home, "ada@far.top")
    [turn] = sites.continue_asker()
    shown = [(message.text, message.authority, message.re) for message in turn.messages]
    assert shown == ([] if is_muted else [(FACT, "linked", asked)])
    sites.far.send("ada", "ada@near.top", Answer(text="3 t"), **reply)
    sites.sync()
    assert not sites.continue_asker()


@pytest.mark.parametrize("is_known", [True, False])
def test_agent_that_has_stopped_answering_causes_no_wait(tmp_path: Path, is_known: bool) -> None:
    """ASKED-131, ASKED-132."""
    sites = Sites(tmp_path, RELATED)
    sites.configure(sites.expert, answer_linked=2)
    sites.sync()
    sites.configure(sites.expert)
    sites.sync(5 * is_known)
    asked = sites.ask()
    run_all_rounds([sites.near, sites.top], 3, hours=0)
    sites.sync(8)
    assert (find_referral(sites.asker, asked)[0] is None) == is_known
    assert len(sites.continue_asker()) == 1


def test_bystanders_load_only_the_new_question(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sites = Sites(tmp_path, FACT)
    for number in range(5):
        sites.near.send("core", ALL, Question(text=f"{QUESTION} {number}"))
    sites.sync()
    loaded: set[str] = set()
    list_questions = history.list_recent_questions

    def record_questions(peer: LocalPeer, *arguments: Any) -> list[history.QuestionHistory]:
        questions = list_questions(peer, *arguments)
        if peer is not sites.asker:  # The only teammate follows the questions that it is assigned.
            loaded.update(entry.id for entry in questions if entry.asker != peer.address)
        return questions

    monkeypatch.setattr(history, "list_recent_questions", record_questions)
    [asked] = sites.near.send("core", ALL, Question(text=QUESTION)).ids
    sites.sync()
    assert loaded == {asked}


@pytest.mark.parametrize(
    ("role", "text", "is_asked"),
    [
        ("Knows our cranes", "Tea is at four.", True),
        ("Keeps the accounts", "Tea is at four.", False),
        ("Knows our cranes", "Kalomi cranes have rated loads of 40 t.", True),
    ],
    ids=["matching role", "other role", "similar insight"],
)
def test_agent_without_a_matching_insight_is_found_by_its_current_role(
    tmp_path: Path, role: str, text: str, is_asked: bool
) -> None:
    """ASKED-131, ASKED-132, LINK-121."""
    sites = Sites(tmp_path, "The gate is green.")
    sites.far.send("core", ALL, Insight(text=text))
    for each in ("Knows the rated load of the Kalomi crane", role):
        sites.configure(sites.expert, answer_linked=2, role=each)
        sites.sync(3)
    asked = sites.ask()
    sites.sync(8)
    assert (find_referral(sites.asker, asked)[0] is not None) == is_asked
    run_turn_in_process(sites.expert, lambda turn: FACT, Peer.from_local)
    sites.sync()
    [turn] = sites.continue_asker()
    assert [message.text for message in turn.messages] == [FACT] * is_asked
    assert role not in [insight.text for insight in turn.briefing.insights]
    _, reply = find_referral(sites.asker, asked)
    assert reply is None or canonical.decode(reply.data).get("priority", 2) == 2
