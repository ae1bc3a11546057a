"""A question is answered from stored insights, or by one agent at a time."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from peer import Peer, Turn
from peer.agents.definition.config import AgentConfig, save_agent_config
from peer.agents.teammates.asking import ask_question
from peer.agents.turn import run_turn_in_process
from peer.agents.turns.limits import pause_agent
from peer.bus.mail.replies import resolve_opinion_target
from peer.bus.mail.send import send_items
from peer.home.local_peer import LocalPeer
from peer.knowledge.questions.history import list_recent_questions
from peer.service.tick import questions
from peer.trust.governance.charter_rules import MAX_AUTO_SENDS_PER_HOUR
from soma_protocol import canonical
from soma_protocol.errors import UsageError
from soma_protocol.messages import (
    Answer,
    Body,
    Dispute,
    Endorsement,
    Insight,
    Question,
    Research,
    Retraction,
)
from tests.support import homes, turns
from tests.support.network import CLUSTER, Network, make_trusting_network
from tests.support.views import list_briefed

QUESTION = "Why do the valves fail?"
REWORDED = "why does a valve fail"
INSIGHT = Insight(text="The valves fail when it is damp.", topics=("valves",), confidence=800)
RUST = "They rust."


class Team:
    """The askers ann and abe, and agents that each end their turns with a fixed text.

    Unlike in one home, its peers trust each other only while they share a squad.

    Attributes:
        researchers: The name of the agent for each turn so far.
        stalled: The agents that tick but take no turn.
    """

    def __init__(self, **results: str) -> None:
        self.network: Network = make_trusting_network("abe", "ann", *results)
        self.results: dict[str, str] = {}
        self.researchers: list[str] = []
        self.stalled: set[str] = set()
        for name, result in results.items():
            self.add_agent(name, result)
        self.network.run_rounds(2, hours=0)

    def add_agent(self, name: str, result: str) -> None:
        """Make a peer an agent. Its turns use no file, so any directory without notes will do."""
        self.results[name] = result
        home = self.network.peers[name].home
        config = AgentConfig(directory=str(Path(__file__).parent), function="agent.py:turn")
        with home.transaction():
            save_agent_config(home, config)

    def pause(self, name: str) -> None:
        pause_agent(self.network.peers[name])

    def _take_turn(self, name: str, turn: Turn) -> str:
        self.researchers.append(name)
        return self.results[name]

    def run(self, rounds: int = 4) -> None:
        """Tick every peer and let each agent take a turn, every half hour."""
        for _ in range(rounds):
            for name, peer in self.network.peers.items():
                self.network.tick(name)
                if name in self.results and name not in self.stalled:
                    run_turn_in_process(peer, partial(self._take_turn, name), Peer.from_local)
            self.network.clock.advance(30 * 60_000)

    def ask(self, name: str, text: str = QUESTION, *first: str, repository: str = "") -> str:
        peer = self.network.peers[name]
        return ask_question(
            peer, text, preferred_peers=first or None, repository=repository or None
        ).ids[0]

    def list_answers(self, name: str, question_id: str) -> dict[str, str]:
        """Return the texts of the answers in a peer's inbox, by id."""
        items = {row.id: canonical.decode(row.data) for row in self.network.messages(name)}
        return {
            item_id: item["body"]["text"]
            for item_id, item in items.items()
            if item["kind"] == "answer" and item["re"] == question_id
        }

    def list_texts(self, name: str, question_id: str) -> list[str]:
        return list(self.list_answers(name, question_id).values())

    def judge(self, name: str, question_id: str, opinion: Body) -> None:
        """Endorse or dispute the first answer to a question."""
        answer_id = next(iter(self.list_answers(name, question_id)))
        (recipient,), target = resolve_opinion_target(self.network.peers[name], answer_id)
        self.network.send(name, recipient, opinion, re=target.id, thread=target.thread)

    def is_open(self, name: str, question_id: str) -> bool:
        entries = list_briefed(self.network.peers[name], "Your unanswered questions")
        return any(entry.text.startswith(question_id[:8]) for entry in entries)


@pytest.mark.costly
def test_match_in_the_own_home_is_returned_at_once_and_not_sent_again() -> None:
    """KNOW-10."""
    team = Team()
    team.network.send("abe", "all", INSIGHT)
    team.run(1)
    sent = ask_question(team.network.peers["ann"], QUESTION)
    assert [INSIGHT.text in match.text for match in sent.matches] == [True]
    team.run(2)
    assert team.list_answers("ann", sent.ids[0]) == {}


@pytest.mark.parametrize("audience", ["all", "abe"])
def test_insight_that_arrives_later_answers_an_open_question(audience: str) -> None:
    team = Team()
    question_id = team.network.send("ann", audience, Question(text=QUESTION)).ids[0]
    team.network.send("abe", "all", Insight(text="Indent Makefiles with tabs.", confidence=800))
    team.run(2)
    assert team.list_texts("ann", question_id) == []
    team.network.send("abe", "all", INSIGHT)
    team.run(3)
    (text,) = team.list_texts("ann", question_id)
    assert INSIGHT.text in text
    assert team.is_open("ann", question_id)


def test_insight_on_the_topic_or_of_another_repository_is_no_answer() -> None:
    """KNOW-10."""
    team = Team()
    team.network.send("abe", "all", Insight(text="Indent with tabs.", topics=("valves",)))
    team.network.send("abe", "all", Insight(text=INSIGHT.text, repository="example.org/pumps"))
    team.run(1)
    ann = team.network.peers["ann"]
    other = ask_question(ann, QUESTION, topics=["valves"], repository="example.org/shop")
    same = ask_question(ann, QUESTION, repository="example.org/pumps")
    team.run(2)
    assert (len(other.matches), len(same.matches)) == (0, 1)
    assert team.list_texts("ann", other.ids[0]) == []


@pytest.mark.costly
@pytest.mark.parametrize("is_known", [False, True])
@pytest.mark.parametrize("is_endorsed", [False, True])
def test_match_stops_the_agent_only_once_the_asker_endorses_it_or_retracts(
    is_known: bool, is_endorsed: bool
) -> None:
    """ASKED-2: the insight is quoted by its author or by the asker's own home."""
    team = Team(bob=RUST)
    team.stalled.add("bob")
    team.network.send("abe", "all", INSIGHT)
    if is_known:
        team.network.tick("ann")
    question_id = team.ask("ann")
    team.run(1)
    if is_endorsed and is_known:
        Peer.from_local(team.network.peers["ann"]).retract(question_id)
    elif is_endorsed:
        team.judge("ann", question_id, Endorsement())
    team.stalled.clear()
    team.run()
    assert team.researchers == ([] if is_endorsed else ["bob"])
    assert not team.is_open("ann", question_id)


@pytest.mark.integration
def test_retracted_question_is_not_researched() -> None:
    team = Team(bob=RUST, cat=RUST)
    team.stalled.update(team.results)
    question_id = team.ask("ann")
    team.run(1)
    team.network.send("ann", "all", Retraction(), re=question_id)
    team.stalled.clear()
    team.run(12)
    assert team.researchers == []


@pytest.mark.integration
def test_question_moves_on_when_an_agent_ends_its_turn_without_an_answer() -> None:
    """ASKED-2, ASKED-7: naming several peers sets their order."""
    team = Team(bob="", cat=RUST, dan="They freeze.")
    question_id = team.ask("ann", QUESTION, "bob", "dan")
    team.run(8)
    assert team.researchers == ["bob", "dan"]
    assert team.list_texts("ann", question_id) == [team.results["dan"]]


@pytest.mark.integration
def test_question_moves_on_after_silence_and_the_late_agent_does_not_start() -> None:
    """ASKED-7."""
    team = Team(bob="Too late.", cat=RUST)
    team.stalled.add("bob")
    question_id = team.ask("ann", QUESTION, "bob")
    team.run(36)  # Three ticks of the default schedule.
    assert team.researchers == []
    team.run(1)
    team.stalled.clear()
    team.run()
    assert (team.researchers, team.list_texts("ann", question_id)) == (["cat"], [RUST])


@pytest.mark.costly
@pytest.mark.parametrize("rounds_before", [0, 2])
def test_question_moves_on_at_once_from_a_paused_agent(rounds_before: int) -> None:
    """ASKED-7."""
    team = Team(bob=RUST, cat=RUST)
    team.stalled.add("bob")
    team.ask("ann", QUESTION, "bob")
    team.run(rounds_before)
    team.pause("bob")
    team.run()
    assert team.researchers == ["cat"]


@pytest.mark.integration
def test_unanswerable_question_costs_each_agent_one_turn() -> None:
    """ASKED-7."""
    team = Team(bob="", cat="")
    team.ask("ann")
    team.run(48)
    assert sorted(team.researchers) == ["bob", "cat"]


@pytest.mark.costly
def test_agent_neither_quotes_nor_forwards_for_a_direct_question() -> None:
    """KNOW-13."""
    team = Team(bob=RUST)
    [insight_id] = team.network.send("abe", "all", INSIGHT).ids
    team.run(1)
    team.network.send("bob", "all", Endorsement(), re=insight_id)
    team.run(1)
    for text in (QUESTION, "Who sells them?"):
        team.network.send("ann", "bob", Question(text=text, topics=("valves",)))
    team.run()
    replies = [row for row in team.network.messages("ann") if row.author == f"bob@{CLUSTER}"]
    assert [(row.kind, row.auto) for row in replies if row.audience != "all"] == [("answer", 0)] * 2
    assert not [row for row in team.network.messages("abe") if row.kind == "question"]


@pytest.mark.integration
def test_question_moves_on_after_its_answer_is_disputed() -> None:
    team = Team(bob="Gremlins.", cat=RUST)
    first_id = team.ask("ann", QUESTION, "bob")
    team.run()
    team.judge("ann", first_id, Dispute(reason="There are none."))
    team.run()
    assert team.researchers == ["bob", "cat"]
    assert team.list_texts("ann", first_id) == ["Gremlins.", RUST]


@pytest.mark.integration
def test_question_goes_to_the_peer_with_matching_knowledge_or_related_answers() -> None:
    """ASKED-2."""
    team = Team(bob="", cat="The valves of the old pump.", dan=RUST)
    ann = team.network.peers["ann"]
    team.network.send("dan", "all", Insight(text="Order turbine blades in spring."))
    team.ask("ann", "Which pump valves leak?", "bob", "cat")
    team.run(6)
    assert ask_question(ann, "Who inspects the turbine?").preferred_peers == ("dan",)
    assert ask_question(ann, "How are pump valves sealed?").preferred_peers == ("cat",)


@pytest.mark.costly
def test_open_question_goes_to_a_peer_that_becomes_an_agent() -> None:
    """ASKED-2."""
    team = Team()
    question_id = team.ask("ann")
    team.run(2)
    team.add_agent("abe", RUST)
    team.run()
    assert team.list_texts("ann", question_id) == [RUST]


@pytest.mark.costly
def test_only_the_asker_can_assign_or_close_a_question() -> None:
    """ASKED-7."""
    team = Team(bob=RUST, cat=RUST)
    question_id = team.ask("ann", QUESTION, "bob")
    steps = (Research(step="assign", peer=f"cat@{CLUSTER}"), Research(step="answered"))
    for step in (*steps, Research(step="closed")):
        team.network.send("abe", "all", step, re=question_id, thread=question_id)
    team.run()
    assert team.researchers == ["bob"]


@pytest.mark.costly
def test_bystander_sees_a_researched_question_as_answered() -> None:
    team = Team(bob=RUST)
    question_id = team.ask("ann")
    bystander = team.network.peers["abe"]
    team.network.tick("abe")
    assert homes.get_message(bystander, question_id).read_at is None
    team.run()
    assert homes.get_message(bystander, question_id).read_at is not None
    assert not team.is_open("abe", question_id)


def put_in_squad(team: Team, *names: str) -> None:
    """Make the named peers trust only each other."""
    team.network.roles = dict.fromkeys(names, ("squad/dev",))
    team.network.sign_roster(team.network.members())
    team.run(2)


def test_asker_cannot_attract_questions_by_reporting_its_own_research() -> None:
    """ASKED-7."""
    team = Team(bob=RUST)
    decoy = Question(text=REWORDED, preferred_peers=(f"abe@{CLUSTER}",))
    decoy_id = team.network.send("abe", "all", decoy).ids[0]
    team.network.send("abe", "all", Research(step="answered"), re=decoy_id, thread=decoy_id)
    team.network.tick("abe")
    team.network.tick("ann")
    assert ask_question(team.network.peers["ann"], QUESTION).preferred_peers == ("bob",)


@pytest.mark.integration
@pytest.mark.parametrize("audience", ["all", "ann", "bob"])
def test_unrequested_answer_of_an_untrusted_peer_does_not_stop_research(audience: str) -> None:
    team = Team(bob=RUST)
    put_in_squad(team, "ann", "bob")
    question_id = team.ask("ann")
    team.network.send("abe", audience, Answer(text="Gremlins."), re=question_id, thread=question_id)
    team.run()
    assert RUST in team.list_texts("ann", question_id)


@pytest.mark.costly
def test_flood_of_assignments_leaves_reports_for_other_askers() -> None:
    """ASKED-7."""
    team = Team(bob=RUST, cat=RUST)
    team.pause("bob")
    for number in range(MAX_AUTO_SENDS_PER_HOUR):
        question = Question(text=f"Where is shard {number}?", preferred_peers=(f"bob@{CLUSTER}",))
        team.network.send("abe", "all", question)
    team.network.tick("abe")
    team.network.tick("bob")
    question_id = team.ask("ann", QUESTION, "bob")
    for name in ("ann", "bob", "ann"):
        team.network.tick(name)
    log = list_recent_questions(team.network.peers["ann"])
    (question_history,) = (question for question in log if question.id == question_id)
    assert question_history.assignments[0].outcome == "busy"


@pytest.mark.costly
def test_tick_with_nothing_new_reads_no_question(monkeypatch: pytest.MonkeyPatch) -> None:
    team = Team(bob=RUST)
    team.ask("ann")
    team.run(6)
    follow_ups: list[LocalPeer] = []
    monkeypatch.setattr(questions, "follow_up_questions", follow_ups.append)
    team.run(2)
    assert follow_ups == []


@pytest.mark.parametrize(("disputed_count", "is_unread"), [(0, True), (3, False)])
def test_quotation_from_a_discredited_peer_is_not_left_unread(
    disputed_count: int, is_unread: bool
) -> None:
    team = Team()
    network = team.network
    lies = [
        network.send("abe", "all", Insight(text=f"Insight {number}.")).ids[0] for number in range(3)
    ]
    team.run(1)
    for lie in lies[:disputed_count]:
        network.send("ann", "all", Dispute(reason="false"), re=lie)
    question_id = team.ask("ann")
    team.run(1)
    network.send("abe", "ann", Answer(text=RUST, insights=(lies[0],)), re=question_id, depth=1)
    team.run(2)
    [answer] = [row for row in network.messages("ann") if row.kind == Answer.kind]
    assert (answer.read_at is None) == is_unread


@pytest.mark.costly
@pytest.mark.parametrize("route", ["assigned", "direct", "forwarded"])
def test_untrusted_askers_question_starts_no_turn(route: str) -> None:
    """ASKED-2."""
    team = Team(bob=RUST)
    put_in_squad(team, "ann", "bob")
    if route == "assigned":
        team.ask("abe", QUESTION, "bob")
    elif route == "direct":
        team.network.send("abe", "bob", Question(text=QUESTION))
    else:
        send_items(
            team.network.peers["ann"], ["bob"], [Question(text="Why?", asker=f"abe@{CLUSTER}")]
        )
    team.run()
    assert team.researchers == []


@pytest.mark.costly
def test_question_to_a_squad_is_routed_and_answered_only_within_it() -> None:
    """SQUAD-7."""
    team = Team(bob=RUST, cat=RUST)
    network = team.network
    network.roles = {
        "ann": ("squad/dev", "squad/ops"),
        "bob": ("squad/ops",),
        "cat": ("squad/dev",),
    }
    network.sign_roster(network.members())
    team.run(2)
    sent = ask_question(network.peers["ann"], QUESTION, squad="dev")
    assert sent.preferred_peers == ("cat",)
    network.send("bob", "all", INSIGHT)
    team.run()
    assert team.researchers == ["cat"]
    answers = [message for message in network.messages("ann") if message.kind == "answer"]
    assert f"bob@{CLUSTER}" not in {answer.author for answer in answers}
    with pytest.raises(UsageError):
        ask_question(network.peers["ann"], "Who has the key?", squad="dev", preferred_peers=["bob"])


@pytest.mark.costly
def test_agent_of_the_same_home_is_asked(tmp_path: Path) -> None:
    """ASKED-2."""
    with closing(turns.Team(tmp_path, scout=lambda turn: RUST)) as team:
        assert ask_question(team[turns.OWNER], QUESTION).preferred_peers == ("scout",)
        team.run(3)
        assert team.read_inbox() == [("answer", RUST)]
