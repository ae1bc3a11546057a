"""The tables of a scenario as Python objects."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from peer import AgentGroup, Cluster, Expectation, Fault, Scenario, Team, UsageError, simulate


def test_tables_take_positional_arguments_tuples_and_paths(tmp_path: Path) -> None:
    group = AgentGroup("scout", print, 3)
    assert (group.name, group.function, group.count) == ("scout", print, 3)
    assert Scenario(agents=(group,), links=[("a", "b")]).links == [("a", "b")]
    assert Team(tmp_path).directory == str(tmp_path)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("create", "cause"),
    [
        (lambda: AgentGroup("scout", print, count=0), "at least 1"),
        (lambda: AgentGroup("scout", print, cuont=2), "did you mean count"),  # type: ignore[call-arg]
        (lambda: Cluster("acme", fan_out=[100, 100]), "10,000 clusters"),
        (lambda: Fault("1h"), "one target"),
        (lambda: Expectation(agent="scout", answer_has="(" * 5000), "regular expression"),
        (lambda: Expectation(agent="scout", answer_has="a{99999999999}"), "regular expression"),
    ],
)
def test_invalid_table_is_refused_with_its_key(create: Callable[[], object], cause: str) -> None:
    with pytest.raises(UsageError, match=cause):
        create()


def test_wrong_reference_is_refused_with_its_place() -> None:
    with pytest.raises(UsageError, match=r"^agents\[0\]\.cluster: no cluster is named"):
        simulate(Scenario(agents=[AgentGroup("scout", print, cluster="far")]))


def test_table_can_be_completed_with_replace() -> None:
    group = AgentGroup("expert", lambda turn: None, answer_linked=5)
    with pytest.raises(UsageError, match=r"^agents\[0\]\.answer_linked: it needs `export`"):
        simulate(Scenario(agents=[group]))
    exported = replace(group, export=True)
    assert (exported.name, exported.answer_linked, exported.export) == ("expert", 5, True)
    with pytest.raises(UsageError, match="at least 1"):
        replace(group, count=0)
