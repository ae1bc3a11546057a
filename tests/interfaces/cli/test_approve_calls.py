"""`peer approve` shows, corrects and decides an agent's held calls."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from peer.agents.connections import approvals
from peer.agents.definition.config import load_agent_config
from peer.home.caller import Caller
from peer.trust.approvals.decisions import list_approvals
from soma_protocol.errors import UsageError
from tests.support import homes
from tests.support.agent_machines import Machine
from tests.support.held_calls import create_shop, hold_call

LETTER = "Dear Ann,\r\n=== amount\r\n# Check-in is at four.\u200b\r\n\r\n"


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    monkeypatch.setattr("peer.interfaces.cli.commands.approve.tick_unattended_agents", id)
    return create_shop(tmp_path, monkeypatch)


def list_calls(machine: Machine) -> list[tuple[str, Any]]:
    with machine.open("clerk") as agent:
        calls = [call for journal in (1, 2, 3) for call in homes.list_calls(agent, journal)]
    return [(call.state, json.loads(call.data)) for call in calls]


@pytest.mark.costly
def test_list_decodes_and_folds_a_call_under_the_id_that_the_board_and_status_have(
    laptop: Machine,
) -> None:
    """ASK-40."""
    note = json.dumps("\n".join(f"line {number}." for number in range(500)))
    body = f'{{"note": {note},{" " * 5_000}"to": "\\u006fther@example.org"}}'
    id = hold_call(laptop, body, "It arrived broken.")
    [request] = laptop("request", "list", "--json").json
    [item] = laptop("status", "attention", "--json").json
    assert (len(id), request["waiting_for"][0]["id"], item["subject"]) == (8, id, id)
    screen = laptop("approve").stdout
    assert "to: other@example.org" in "".join(screen.splitlines()[:5])
    assert all(
        part in screen for part in (request["id"][:8], "kay", "the order", "broken", f"{id} --show")
    )
    assert max(map(len, screen.splitlines())) <= 80
    assert "line 250." not in screen
    assert "line 250." in laptop("approve", id, "--show").stdout
    assert [state for state, _ in list_calls(laptop)] == ["held"]
    with laptop.open("kay") as host:
        host.caller = Caller(program="claude")
        assert not any(
            word in repr(list_approvals(host)) for word in ("other@", "broken", "the order")
        )


@pytest.mark.costly
def test_several_ids_are_all_checked_first_and_each_outcome_is_reported(
    laptop: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ASK-41."""
    ids = [hold_call(laptop, data) for data in ({"amount": 1}, {"amount": 2}, {"order": 3})]
    laptop("approve", ids[0], "aaaaaaaa", code=3)
    laptop("approve", *ids, "--set", "amount=5", code=2)
    assert [state for state, _ in list_calls(laptop)] == ["held"] * 3
    decide_call = approvals.decide_call

    def fail_second(agent: Any, call: Any, **arguments: Any) -> None:
        if "2" in call.data:
            raise UsageError("this call has already been decided")
        decide_call(agent, call, **arguments)

    monkeypatch.setattr(approvals, "decide_call", fail_second)
    rows = laptop("approve", *ids, ids[0], "--json", code=2).json
    assert [(row["id"], "error" in row) for row in rows] == [*zip(ids, [0, 1, 0], strict=True)]
    assert [row["state"] for row in rows] == ["approved", "open", "approved"]
    assert [state for state, _ in list_calls(laptop)] == ["approved", "held", "approved"]


@pytest.mark.costly
def test_corrected_call_becomes_a_rule_that_is_listed_and_revoked(laptop: Machine) -> None:
    id = hold_call(laptop, {"order": "A", "amount": 5_000})
    for mistake in (["--set", "amount=much"], ["--set", "amount"], ["--max", "amount"]):
        laptop("approve", id, *mistake, code=2)
    terms = ("--always", "--max", "amount", "--any", "order")
    assert laptop("approve", id, "--set", "amount=500", *terms, "--json").json["id"] == id
    assert list_calls(laptop) == [("approved", {"order": "A", "amount": 500})]
    assert "peer approve --all" in laptop("approve").stdout
    [rule] = laptop("approve", "--all", "--json").json
    assert f"{rule['id']} --deny" in laptop("approve", "--all").stdout
    laptop("approve", rule["id"], "--deny")
    assert laptop("approve", "--all", "--json").json == []


@pytest.mark.costly
def test_limit_of_a_rule_is_set_apart_from_the_value_of_the_call(laptop: Machine) -> None:
    """CALL-37."""
    body = {"order": "A", "amount": 4, "amount=10": 99}
    id = hold_call(laptop, body)
    for mistake in ("amount=", "amount=-1", "amount=1e3", "order=5", "sum=5", "amount=9"):
        laptop("approve", id, "--always", "--max", mistake, "--max", "amount", code=2)
    laptop("approve", id, "--always", "--max", "amount=10", "--any", "amount", code=2)
    laptop("approve", id, "--always", "--max", "amount=10", "--any", "order")
    assert list_calls(laptop) == [("approved", body)]
    [rule] = laptop("approve", "--all", "--json").json
    assert "amount is a number up to 10 " in rule["text"]
    assert '"amount=10" is exactly 99' in rule["text"]


@pytest.mark.posix
@pytest.mark.integration
def test_edit_survives_a_mistake_and_changes_only_the_edited_fields(laptop: Machine) -> None:
    id = hold_call(laptop, {"text": LETTER, "amount": 5_000, "other": LETTER, "": None})

    def edit(script: str, code: int = 0) -> None:
        (laptop.base / "editor.sh").write_text(f'sed \'{script}\' "$1" >"$1.new"; mv "$1.new" "$1"')
        laptop("approve", id, "--edit", env={"VISUAL": f"sh {laptop.base}/editor.sh"}, code=code)

    edit("", code=2)  # An editor that returns at once approves nothing.
    edit("1,/other/s/four/three/; s/5000/much/", code=2)
    assert [state for state, _ in list_calls(laptop)] == ["held"]
    edit("s/much/500/")
    corrected = {"text": LETTER.replace("four", "three"), "amount": 500, "other": LETTER, "": None}
    assert list_calls(laptop) == [("approved", corrected)]
    assert not [*laptop.home.rglob("approval-*")]


@pytest.mark.costly
def test_always_asks_about_each_field_at_a_terminal(
    laptop: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    id = hold_call(laptop, {"order": "A", "amount": 5_000, "fee": 2, "to": "ann"})
    monkeypatch.setattr("peer.interfaces.cli.commands.approve.is_terminal", bool)
    laptop("approve", id, "--always", stdin="m\na\nm\n7.50\ne\ne\n")  # An order has no maximum.
    with laptop.open("clerk") as agent:
        [rule] = load_agent_config(agent.home).connections[0].allow
    assert not isinstance(rule, str)
    terms = [(each.name, each.equals, each.max) for each in rule.fields or ()]
    assert terms == [
        ("order", None, ""),
        ("amount", None, "5000"),
        ("fee", None, "7.50"),
        ("to", "ann", ""),
    ]
