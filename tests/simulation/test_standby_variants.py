"""A rehearsal follows an agent's mail, calls and requests across its machines (STANDBY-10)."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from peer import (
    AgentGroup,
    Call,
    CallError,
    Expectation,
    Fault,
    IncomingMail,
    OwnerMessage,
    Scenario,
    SimulationResult,
    StandIn,
    Team,
    Turn,
    simulate,
)

pytestmark = pytest.mark.integration

DEFINITION = """
engine = "codex"
routines.orders = { text = "Refund orders.", mail = "mail" }
connections.shop = { url = "https://shop.invalid", allow = ["POST /refunds"] }
[connections.mail]
address = "books@example.org"
password = "${PASSWORD}"
imap = "imaps://mail.invalid"
smtp = "smtps://mail.invalid"
allow = ["reply"]
"""


def refund(turn: Turn) -> str:
    """Refund each mail's order. The wording differs between the machines, as a model's would."""
    for message in turn.messages:
        if message.mail:
            data = {
                "order": message.text.split()[-1],
                "note": Path.cwd().parent.name[:7] == "standby",
            }
            try:
                turn.call("shop", "POST", "/refunds", data=data)
                turn.call("mail", "reply", data={"id": message.mail.id, "text": "Refunded."})
            except CallError:
                return "Denied."
    return "Done."


def order(name: str, at: str) -> IncomingMail:
    return IncomingMail("books", name, f"{name}@example.com", at=at, name=name)


def run_shop(
    directory: Path, mails: Sequence[IncomingMail], *faults: Fault, keys: str = "", **options: Any
) -> tuple[SimulationResult, list[str]]:
    """Return the result, and the orders that the service has refunded."""
    (directory / "books").mkdir(exist_ok=True)
    (directory / "books/agent.toml").write_text(keys + DEFINITION)
    refunds = []

    def serve(call: Call) -> str:
        refunds.append(json.loads(call.data)["order"])
        return "ok"

    shop = {"shop": StandIn(serve)}
    team = Team(str(directory), functions={"books": refund}, connections=shop, standbys=["books"])
    result = simulate(Scenario(teams=[team], mails=mails, faults=faults, **options))
    assert not result.failed_turns
    return result, refunds


def test_cut_off_host_works_on_and_each_refund_is_made_once(tmp_path: Path) -> None:
    result, refunds = run_shop(
        tmp_path,
        [order("a", "1m"), order("b", "6m"), order("c", "30m"), order("d", "70m")],
        Fault("5m", "1h", "books", cut_off=True),
        duration="2h",
        expectations=[
            *(Expectation(about=name, call="POST /refunds", connection="shop") for name in "abcd"),
            Expectation(about="c", answer_has="Refunded"),
            Expectation(agent="books", done_by="2h"),
            Expectation(about="c", no_call="reply", connection="mail"),
        ],
    )
    assert refunds == ["a", "b", "c", "d"]
    [takeover] = result.takeovers
    assert (takeover.is_asked, takeover.time_s) == (False, takeover.declared_dead_s)
    assert takeover.stepped_down_s == 3600
    held = [(json.loads(call.data)["order"], call.outcome) for call in takeover.held_calls[:2]]
    assert held == [("b", "denied"), ("c", "denied")]
    assert [each.outcome for each in result.expectations] == ["passed"] * 6 + ["failed"]


def test_second_fault_stops_the_new_host_and_the_agent_returns(tmp_path: Path) -> None:
    result, refunds = run_shop(
        tmp_path,
        [order("a", "6m"), order("b", "62m")],
        Fault("5m", "50m", "books"),
        Fault("1h", agent="books"),
        duration="2h",
        messages=[OwnerMessage("books", "Well?", at="61m")],
    )
    assert refunds == ["a", "b"]
    steps = [(each.new_host, each.stepped_down_s) for each in result.takeovers]
    assert steps == [("standby-1", 3000), ("host-1", None)]
    assert [[call.outcome for call in each.held_calls] for each in result.takeovers] == [
        ["done"]
    ] * 2
    assert not result.unanswered_questions


def test_agent_without_its_sandbox_needs_an_approval(tmp_path: Path) -> None:
    fault = Fault("1m", agent="books")
    result, _ = run_shop(tmp_path, [], fault, keys="sandbox = false", duration="35m")
    assert [(each.is_asked, each.reason) for each in result.takeovers] == [
        (True, "it has no sandbox")
    ]
    assert result.takeovers[0].declared_dead_s // 60 == 15  # The first tick after twelve minutes.


def test_outage_of_the_folder_causes_no_takeover(tmp_path: Path) -> None:
    fault = Fault("1m", "1h", folder="main")
    result, refunds = run_shop(tmp_path, [order("a", "5m")], fault, duration="90m")
    assert (result.takeovers, result.standbys, refunds) == ([], ["books@main"], ["a"])


def test_teammate_gets_its_answer_from_the_standby() -> None:
    def delegate(turn: Turn) -> str | None:
        if turn.open_questions:
            return f"The books say {turn.messages[0].text}."
        turn.ask("books", "How much?")
        return None

    agents = [AgentGroup("lead", delegate), AgentGroup("books", lambda _: "42", standby=True)]
    scenario = Scenario(
        agents=agents,
        duration="40m",
        faults=[Fault("1m", agent="books")],
        messages=[OwnerMessage("lead", "How much?", at="2m", name="sum")],
        expectations=[Expectation(about="sum", answer_has="say 42")],
    )
    result = simulate(scenario)
    assert [turn.machine for turn in result.turns] == ["", "standby-1", ""]
    assert not result.unmet_expectations


def test_rehearsal_repeats_and_starts_only_git_and_leaves_the_home_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    programs = set()
    start = subprocess.Popen.__init__

    def record(process: subprocess.Popen[bytes], command: list[str], **options: Any) -> None:
        programs.add(Path(command[0]).stem)
        start(process, command, **options)

    monkeypatch.setattr(subprocess.Popen, "__init__", record)
    (home := tmp_path / ".user").mkdir()
    monkeypatch.setenv("HOME", str(home))
    fault = Fault("1m", "25m", "books", cut_off=True)
    first, second = (run_shop(tmp_path, [order("a", "2m")], fault, duration="40m") for _ in "12")
    assert first[0].takeovers
    assert first[0].to_json() == second[0].to_json()
    assert (programs, [*home.iterdir()]) == ({"git"}, [])
