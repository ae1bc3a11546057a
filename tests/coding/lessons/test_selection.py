"""The insights that a situation brings: their budgets, their scope and their standing."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer.coding.lessons.selection import candidates, selector
from peer.coding.lessons.selection.situation import Selection
from peer.home.untrusted import UNTRUSTED_NOTICE
from peer.knowledge.insights import relevance
from soma_protocol.messages import Endorsement, Insight, InsightSource, InsightTriggers
from tests.support.insights import network, note, publish
from tests.support.network import Network
from tests.support.selection import select

__all__ = ["network"]

RULE = "Always install with pnpm, never with npm."
ERROR = "OperationalError: database is locked"
ALWAYS = InsightTriggers(always=True)
BILLING = InsightTriggers(paths=("billing/**",))
SOURCE = InsightSource(path="AGENTS.md")
FILLER = "The driver signs the list at the front desk and leaves the pallets in the yard. " * 6


def list_fillers(prefix: str = "Supplier", **fields: Any) -> list[Insight]:
    return [note(f"{prefix} {number}\n{FILLER}", source=SOURCE, **fields) for number in range(25)]


def list_standing(selection: Selection) -> list[str]:
    return [entry.insight.id for entry in selection.entries if entry.is_convention]


@pytest.mark.costly
def test_crowded_start_has_the_rule_and_a_lesson_and_cuts_nothing(network: Network) -> None:
    """INJECT-2."""
    lesson = publish(network, "cy/codex", note("The staging database is wiped on Fridays."))
    rule = publish(network, "ben", note(RULE, source=SOURCE, triggers=ALWAYS))
    publish(network, "ben", *list_fillers(triggers=ALWAYS))
    selection = select(network, is_start=True)
    assert {lesson, rule} <= set(selection.ids)
    assert selection.text.count(FILLER.strip()) == len(selection.ids) - 2
    assert selection.omitted
    assert sum(entry.size for entry in selection.entries) <= selector.START_BYTES
    assert select(network, is_start=True).text == "", "a resumed session has spent its budget"
    assert len(select(network, "", is_start=True, max_bytes=2_000).text.encode()) <= 2_000


@pytest.mark.costly
@pytest.mark.parametrize(
    ("author", "fields", "options"),
    [
        ("ben/claude", {"source": SOURCE}, {}),
        ("ben", {"source": SOURCE}, {"depth": 1}),
        ("ben", {"source": InsightSource(is_agent_memory=True)}, {}),
    ],
    ids=["agent", "automatic import", "agent's memory"],
)
def test_only_a_trusted_person_gives_an_insight_standing(
    network: Network, author: str, fields: dict[str, Any], options: dict[str, Any]
) -> None:
    """INJECT-4."""
    rule = publish(network, author, note(RULE, triggers=ALWAYS, **fields), **options)
    publish(network, "eve", Endorsement(), re=rule)
    publish(network, "cy", Endorsement(), re=rule, depth=1)
    publish(network, "cy/codex", Endorsement(), re=rule)
    selection = select(network, "", is_start=True)
    assert (selection.ids, list_standing(selection)) == ([rule], [])
    assert UNTRUSTED_NOTICE in selection.text
    publish(network, "cy", Endorsement(), re=rule)
    selection = select(network, "", is_start=True)
    assert list_standing(selection) == [rule]
    assert UNTRUSTED_NOTICE not in selection.text


def test_no_trigger_admits_the_insight_of_a_guest(network: Network) -> None:
    """INJECT-1: the feedback of a trusted agent gets it past the search's filter."""
    triggers = InsightTriggers(always=True, paths=("billing/**",), errors=(ERROR,))
    rule = publish(network, "eve", note(RULE, triggers=triggers))
    publish(network, "ben", Endorsement(), re=rule, depth=1)
    assert not select(network, is_start=True, prompt=RULE, paths=["billing/a.py"], error=ERROR).text


@pytest.mark.costly
def test_agent_cannot_displace_demote_or_rescope_a_rule(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    """INJECT-4."""
    monkeypatch.setattr(relevance, "MAX_SUPPORTED_CANDIDATES", 5)
    monkeypatch.setattr(candidates, "_MAX_RULE_CANDIDATES", 5)
    rule = publish(network, "ben", note(RULE, source=SOURCE, triggers=ALWAYS))
    publish(
        network,
        "cy/codex",
        *list_fillers("Always, never, must", triggers=ALWAYS),
        note(RULE, triggers=BILLING),
        note(FILLER * 20, supersedes=(rule,)),
    )
    assert list_standing(select(network, is_start=True)) == [rule]


@pytest.mark.costly
def test_persons_correction_of_a_scoped_lesson_is_a_standing_rule(network: Network) -> None:
    lesson = publish(network, "cy/codex", note("Install with npm.", triggers=BILLING))
    rule = publish(network, "ben", note(RULE, supersedes=(lesson,)), *list_fillers())
    assert rule in list_standing(select(network, is_start=True))


@pytest.mark.costly
def test_lessons_of_a_file_and_an_error_arrive_after_other_budgets_are_spent(
    network: Network,
) -> None:
    publish(network, "ben", *list_fillers(), *list_fillers("Invoice", triggers=BILLING))
    select(network, is_start=True, prompt="Where does the driver leave the pallets?")
    assert select(network, paths=["billing/tax.py"]).ids
    assert not select(network, paths=["billing/rates.py"]).text
    on_file = publish(network, "cy/codex", note(f"billing/ledger.py is generated. {FILLER}"))
    on_error = publish(network, "cy/codex", note(f"If you get `{ERROR}`, wait. {FILLER}"))
    assert select(network, paths=["billing/ledger.py"]).ids == [on_file]
    assert [select(network, error=ERROR).ids for _ in range(2)] == [[on_error], []]


def test_equal_rules_of_two_directories_name_both_and_are_shown_once(network: Network) -> None:
    """INJECT-2."""
    web = InsightTriggers(paths=("web/**",))
    publish(network, "ben", note(RULE, triggers=BILLING), note(RULE, triggers=web))
    text = "".join(select(network, paths=[path]).text for path in ("billing/a", "web/a", "web/b"))
    assert [text.count(part) for part in (RULE, "billing/**", "web/**")] == [1, 1, 1]


@pytest.mark.costly
def test_crowded_start_has_a_directorys_rules_only_there_and_in_tasks(
    network: Network, tmp_path: Path
) -> None:
    rule = publish(network, "ben", note(RULE, triggers=BILLING), *list_fillers(triggers=BILLING))
    places: list[dict[str, str]] = [
        {},
        {"root": str(tmp_path), "directory": str(tmp_path / "billing")},
    ]
    assert [rule in select(network, "", is_start=True, **place).ids for place in places] == [
        False,
        True,
    ]
    assert rule in select(network, "", is_start=True, is_task=True).ids


def test_prompt_that_names_a_file_gets_its_rules(network: Network) -> None:
    rule = publish(network, "ben", note(RULE, triggers=BILLING))
    assert select(network, prompt="Speed up billing/tax.py").ids == [rule]


def test_loose_match_is_enough_only_for_the_repositorys_own_insights(network: Network) -> None:
    own = publish(network, "ben", note("Migrations are generated with alembic."))
    publish(network, "ben", Insight(text="Migrations of birds peak in October."))
    prompt = "Write a migration for the loyalty points of returning customers"
    assert select(network, "", prompt=prompt).ids == [own]
