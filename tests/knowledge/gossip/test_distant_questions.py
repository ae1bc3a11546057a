"""An agent's question to all, from its turn to its continuation, across simulated clusters."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from peer import AgentGroup, Cluster, Fault, OwnerMessage, Scenario, Turn, simulate
from soma_protocol import limits

pytestmark = pytest.mark.integration

QUESTION = "What is the rated load of the Kalomi crane?"
FACT = "The rated load of the Kalomi crane is 40 t."
RELATED = "The Kalomi crane was serviced in March."
POOR = "The dock has a crane."
ASKED_S = 2 * 3600
WAIT_S = limits.linked_wait_ms // 1000
HOME, FAR = "dock.eu.top", "us.top"
TREE = [("top", "eu.top"), ("eu.top", HOME), ("top", FAR)]
EQUALS = [(HOME, "hub"), ("hub", FAR)]


def make_author(text: str, answer: str = FACT, cluster: str = FAR, **options: Any) -> AgentGroup:
    """Return an agent that shares a text after a note, and gives one answer to any question."""

    def act(turn: Turn) -> str | None:
        if any(message.kind == "question" for message in turn.messages):
            return answer
        turn.share(text)
        return None

    return AgentGroup("author", act, cluster=cluster, export=True, **options)


class Trial:
    """A run in which an agent with three ignorant teammates asks everyone once.

    Attributes:
        shown: The insights and messages of each of the asker's continuations.
        delays_s: The time from the question to each of them.
        prompts: Their prompts.
        other_turns: The other agents that took a turn after the question.
    """

    def __init__(
        self,
        *authors: AgentGroup,
        links: Sequence[tuple[str, str]] = TREE,
        faults: Sequence[Fault] = (),
        read_linked: bool = True,
        shared_at: str = "1h",
    ) -> None:
        self.shown: list[list[str]] = []
        self.prompts: list[str] = []
        notes = [
            OwnerMessage(f"author@{group.cluster}", "Share.", "note", at=shared_at)
            for group in authors
        ]
        scenario = Scenario(
            agents=[
                AgentGroup("asker", self._ask, cluster=HOME, export=True, read_linked=read_linked),
                AgentGroup("teammate", lambda turn: "UNKNOWN", count=3, cluster=HOME),
                *authors,
            ],
            clusters=[Cluster(name) for name in sorted({HOME}.union(*links))],
            links=links,
            faults=faults,
            messages=[*notes, OwnerMessage("asker", "Begin.", "note", at="2h")],
            duration="5h",
            heartbeat="24h",
        )
        self.result = simulate(scenario)
        assert not self.result.failed_turns, self.result.failed_turns[0].traceback
        _, *turns = [turn for turn in self.result.turns if turn.time_s >= ASKED_S]
        self.delays_s = [turn.time_s - ASKED_S for turn in turns if turn.agent == f"asker@{HOME}"]
        self.other_turns = [turn.agent for turn in turns if turn.agent != f"asker@{HOME}"]

    def _ask(self, turn: Turn) -> None:
        if not turn.briefing.journal:
            turn.ask("all", QUESTION)
            return
        insights = [row.text for row in turn.briefing.insights]
        self.shown.append([*insights, *(message.text for message in turn.messages)])
        self.prompts.append(turn.prompt)

    def check_prompt_continuation(self) -> list[str]:
        """Assert that the asker continued once, before any timeout, and return the shown texts."""
        [delay_s] = self.delays_s
        assert delay_s < WAIT_S
        return self.shown[0]


def test_distant_match_continues_the_asker_once_despite_a_poor_near_one() -> None:
    """ASKED-130."""
    trial = Trial(make_author(FACT), make_author(POOR, cluster="eu.top"))
    assert FACT in trial.check_prompt_continuation()
    assert len(trial.other_turns) == 3
    assert not [message for message in trial.result.messages if message.is_automatic]


def test_quotation_of_a_teammate_does_not_end_the_search() -> None:
    old = "The rated load of the Kalomi crane is unclear."
    trial = Trial(make_author(FACT), make_author(old, "UNKNOWN", cluster=HOME))
    assert FACT in trial.check_prompt_continuation()


def test_match_that_the_cluster_already_has_spares_no_teammate() -> None:
    trial = Trial(make_author(FACT), links=EQUALS)
    assert FACT in trial.check_prompt_continuation()
    assert len(trial.other_turns) == 3


def test_empty_search_continues_the_asker_after_all_teammates() -> None:
    trial = Trial()
    assert trial.check_prompt_continuation() == []
    assert len(trial.other_turns) == 3


@pytest.mark.parametrize("link", TREE[:2])
def test_dead_bridge_ends_the_wait_and_its_late_result_arrives(link: tuple[str, str]) -> None:
    """ASKED-130."""
    trial = Trial(make_author(FACT), faults=[Fault(at="90m", until="4h", link=link)])
    assert [FACT in texts for texts in trial.shown] == [False, True]
    assert WAIT_S <= trial.delays_s[0] < WAIT_S + 60


def test_late_report_without_matches_costs_no_turn() -> None:
    assert Trial(faults=[Fault(at="90m", until="4h", link=TREE[0])]).shown == [[]]


def test_insight_that_is_shared_after_the_question_starts_no_turn() -> None:
    assert Trial(make_author(FACT), shared_at="140m").shown == [[]]


def test_agent_without_read_linked_gets_no_linked_text() -> None:
    trial = Trial(make_author(FACT, answer_linked=5), read_linked=False)
    assert trial.check_prompt_continuation() == []
    assert f"author@{FAR}" not in trial.other_turns


@pytest.mark.parametrize(
    ("cluster", "links"),
    [(HOME, []), (FAR, EQUALS), (f"port.{FAR}", [*TREE, (FAR, f"port.{FAR}")])],
    ids=["team", "two links", "another branch"],
)
def test_author_of_the_best_match_answers(cluster: str, links: list[tuple[str, str]]) -> None:
    """ASKED-131, ASKED-132."""
    trial = Trial(make_author(RELATED, cluster=cluster, answer_linked=5), links=links)
    assert FACT in trial.check_prompt_continuation()
    assert trial.other_turns == [f"author@{cluster}"]
    assert f"{'|' if links else '>'} {FACT}" in trial.prompts[0].splitlines()


def test_refusal_of_the_linked_author_continues_the_asker() -> None:
    """ASKED-131."""
    trial = Trial(make_author(RELATED, "UNKNOWN", answer_linked=5))
    assert trial.check_prompt_continuation() == [RELATED]
    assert trial.other_turns.count(f"author@{FAR}") == 1


def test_silence_of_the_linked_author_ends_and_its_late_answer_arrives() -> None:
    outage = Fault(at="90m", until="4h", agent="author")
    trial = Trial(make_author(RELATED, answer_linked=5), faults=[outage])
    assert trial.shown == [[RELATED], [RELATED, FACT]]
    assert trial.delays_s[0] < 2 * WAIT_S
