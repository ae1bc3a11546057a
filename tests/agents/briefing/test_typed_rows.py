"""The rows that a turn gets can be read as attributes, and as the dictionaries of its JSON."""

from __future__ import annotations

import copy
import json
from collections.abc import Iterator
from typing import Any, get_type_hints

import pytest

import peer as public
from peer import Turn, TurnBriefing, TurnInsight
from peer.agents.briefing.models import decode_briefing
from peer.home.text import JsonModel, TypedRow
from soma_protocol.records import field_names


def list_rows(value: Any) -> Iterator[dict[str, Any]]:
    """Yield every dictionary in a value, at any depth."""
    if isinstance(value, dict):
        yield value
        value = [child for key, child in value.items() if key != "message"]
    elif isinstance(value, JsonModel):
        names = set(field_names(value)) - {"omitted", "sections"}
        value = [getattr(value, name) for name in sorted(names)]
    for child in value if isinstance(value, list | tuple) else ():
        yield from list_rows(child)


def assert_both_accesses_agree(row: dict[str, Any]) -> None:
    assert isinstance(row, TypedRow)
    assert getattr(public, type(row).__name__) is type(row)
    assert json.loads(json.dumps(row)) == dict(row) == row
    declared = get_type_hints(type(row))
    for key in row.keys() - {"message"}:
        name = "sender" if key == "from" else key
        assert name in declared
        assert getattr(row, name) is row[key] is row.get(key)


@pytest.mark.costly
def test_every_row_of_a_turn_has_attributes_and_keys_also_after_decoding(make_team) -> None:
    results: list[Any] = []

    def write(turn: Turn) -> str:
        if not turn.open_questions:
            results.append(turn.add_routine("Check the valve.", at="2d"))
            results.extend(turn.search("valve pressure"))
            turn.ask("research", "What is the valve pressure?")
        return "Done."

    def research(turn: Turn) -> str:
        if turn.messages[0].kind == "note":
            turn.share("The valve pressure is 14 bar.", topics=["valves"])
        return "14 bar."

    team = make_team(writing=write, research=research)
    (team.network.base / "writing" / "pump.md").write_text("Check the valve pressure weekly.")
    team.api().send("research", "Begin.")
    team.run(2)
    team.api().send("writing", "What is the valve pressure?", kind="question")
    team.run(4)
    briefings: list[TurnBriefing] = team.briefings["writing"]
    decoded = [decode_briefing(briefing.encode()) for briefing in briefings]
    for original, copied in zip(briefings, decoded, strict=True):
        assert json.loads(copied.encode()) == json.loads(original.encode())
    for source in (briefings, decoded):
        rows = list(list_rows([*source, *results]))
        for row in rows:
            assert_both_accesses_agree(row)
        assert {type(row).__name__ for row in rows} == {
            *("JournalAction", "JournalTurn", "OpenRequest", "QuotedMessage", "RecentTurn"),
            *("RoutineStatus", "SearchResult", "SentItem", "Teammate", "TopicRecord"),
            *("TurnBudget", "TurnCause", "TurnInsight", "TurnMemory"),
        }
        request = source[-1].causes[0]
        assert request.message is not None
        assert request.message.sender == request["message"]["from"] == "core"


def test_optional_field_is_absent_as_a_key_and_has_its_default_as_an_attribute() -> None:
    insight = TurnInsight(
        id="a", sender="ada", text="Copper conducts.", at_ms=1, age_s=0, score=None
    )
    assert insight == {"id": "a", "from": "ada", "text": "Copper conducts.", "at_ms": 1, "age_s": 0}
    assert "score" not in insight
    assert insight.score is None
    assert (
        TurnInsight(id="a", sender="ada@plant", text="", at_ms=1, age_s=0, score=0.0)["score"]
        == 0.0
    )
    assert copy.deepcopy(insight).sender == "ada"
    assert not hasattr(insight, "author")
