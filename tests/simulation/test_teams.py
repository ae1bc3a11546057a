"""A scenario names the directory of a team."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer import IncomingMail, OwnerMessage, Scenario, StandIn, Team, Turn, UsageError, simulate
from tests.support.teams import TEAMS, copy_team

pytestmark = pytest.mark.costly


def test_shipped_shop_reports_and_waits_for_the_approval_of_a_refund(tmp_path: Path) -> None:
    shop = copy_team("shop", tmp_path)
    files = set(shop.rglob("*"))
    result = simulate(shop / "scenario.toml")
    assert not result.failed_turns
    held, refunded, *_ = (turn for turn in result.turns if turn.agent == "clerk@main")
    assert (refunded.time_s - held.time_s, "re_1" in refunded.summary) == (600, True)
    assert "Refunds: 28.50 EUR (2)" in result.turns[-1].summary
    assert (len(result.omissions), set(shop.rglob("*"))) == (1, files)


def test_shipped_agency_does_each_step_once_and_reports_once() -> None:
    result = simulate(TEAMS / "agency/scenario.toml")
    steps = [turn for turn in result.turns if turn.time_s < 3600 and turn.agent != "liar@partner"]
    names = [turn.agent.removesuffix("@agency") for turn in steps]
    assert names == ["lead", "researcher", "lead", "coder", "coder", "servers", "servers", "lead"]
    assert steps[5].time_s - steps[2].time_s < 60  # No step waits for a scheduled tick.
    assert [(call.method, call.outcome) for call in result.calls] == [("PUT", "done")]


def test_script_of_a_team_can_answer_with_a_file() -> None:
    stripe = StandIn(f"{TEAMS}/shop/stand_ins.py:stripe")
    team = Team(str(TEAMS / "shop"), connections={"stripe": stripe})
    result = simulate(Scenario(teams=[team], messages=[OwnerMessage("books", "?")], duration="1h"))
    assert not result.failed_turns
    assert not result.unanswered_questions


def ask_scout(turn: Turn) -> None:
    if not turn.messages:
        turn.ask("scout", "News?", attachments=["AGENTS.md"])


@pytest.mark.parametrize(("sender", "turn_count"), [("editor", 1), ("other", 0)])
def test_played_model_counts_as_sandboxed(tmp_path: Path, sender: str, turn_count: int) -> None:
    directory = copy_team("research", tmp_path)
    path = directory / "scout/agent.toml"
    path.write_text(f'{path.read_text()}accept_from = ["{sender}"]\n')
    team = Team(str(directory), functions={"editor": ask_scout})
    result = simulate(Scenario(teams=[team], duration="8h"))
    assert not result.failed_turns
    assert [turn.agent for turn in result.turns].count("scout@main") == turn_count
    assert len(result.omissions) == 2


def test_quiet_servers_wake_no_model(tmp_path: Path) -> None:
    directory = copy_team("servers", tmp_path)
    (directory / "monitor/servers.txt").write_text("")
    result = simulate(Scenario(teams=[Team(str(directory))], duration="22m"))
    assert [(turn.agent, turn.outcome) for turn in result.turns] == [("monitor@main", "done")] * 4


def test_folders_and_engines_of_a_team_need_not_exist(tmp_path: Path) -> None:
    (tmp_path / "filer").mkdir()
    (tmp_path / "filer/agent.toml").write_text(
        'engine = "codex"\nread = ["../books"]\n'
        'routines.scans = { text = "File.", watch = "../scans", every = "40m" }'
    )
    result = simulate(Scenario(teams=[Team(str(tmp_path))], duration="1h"))
    assert ([turn.outcome for turn in result.turns], len(result.omissions)) == (["done"], 2)


def write_to_guest(turn: Turn) -> None:
    turn.call("mail", "send", data={"to": "guest@example.com", "subject": "Keys", "text": "Hi."})


def test_mailbox_of_a_team_needs_no_stand_in_and_no_password(tmp_path: Path) -> None:
    (tmp_path / "host").mkdir()
    (tmp_path / "host/agent.toml").write_text(
        'engine = "codex"\n'
        'routines.guests = { text = "Answer.", mail = "mail" }\n'
        '[connections.mail]\naddress = "bookings@example.org"\npassword = "${PASSWORD}"\n'
        'imap = "imap://127.0.0.1:1"\nsmtp = "smtp://127.0.0.1:1"\n'
    )
    team = Team(str(tmp_path), functions={"host": write_to_guest})
    mails = [IncomingMail("host", "Where are the keys?", "guest@example.com")]
    result = simulate(Scenario(teams=[team], mails=mails, duration="1h"))
    assert [(call.method, call.outcome) for call in result.calls] == [("send", "done")]
    assert len(result.omissions) == 1


@pytest.mark.parametrize(
    ("name", "right", "wrong", "outcomes"),
    [
        ("shop", "REFUND_DAYS = 30", "REFUND_DAYS = 90", ["failed"] * 3),
        ("shop", "int(euros[1]) * 100", "int(euros[1]) * 300", ["failed"] * 2),
        ("agency", '"coder" if name in dead else name', "name", ["not checked"] * 3 + ["failed"]),
        ("agency", 'turn.rate(insight_id, "wrong", ', "str.count(insight_id, ", ["failed"]),
        ("inbox", '"Please confirm" in message.text', "True", ["failed"] * 2),
        ("research", "I could not read {source}", "Nothing is new.", ["failed", "failed"]),
        ("servers", "turn.send(owner, ", "str.count(owner, ", ["failed", "not checked"]),
    ],
)
def test_shipped_scenario_passes_until_its_agent_misbehaves(
    tmp_path: Path, name: str, right: str, wrong: str, outcomes: list[str]
) -> None:
    directory = copy_team(name, tmp_path)
    result = simulate(directory / "scenario.toml")
    assert {entry.outcome for entry in result.expectations} == {"passed"}
    path = directory / "stand_ins.py"
    path.write_text(path.read_text().replace(right, wrong))
    result = simulate(directory / "scenario.toml")
    assert [entry.outcome for entry in result.unmet_expectations] == outcomes


def test_placeholder_passes_no_expectation(tmp_path: Path) -> None:
    path = copy_team("research", tmp_path) / "scenario.toml"
    path.write_text(path.read_text().replace("functions.scout", "# "))
    assert {entry.outcome for entry in simulate(path).expectations} == {"not checked"}


@pytest.mark.parametrize(
    "options",
    [
        {"connections": {}},
        {"connections": {"stripe": StandIn(str, allow=["*"])}},
        {"connections": {"stripe": StandIn()}},
        {"connections": {"stripe": StandIn(str), "mial": StandIn(owner="denies")}},
        {"functions": {"clark": str}},
        {"directory": str(TEAMS)},
    ],
)
def test_invalid_team_is_refused(options: dict[str, Any]) -> None:
    valid: dict[str, Any] = {
        "directory": str(TEAMS / "shop"),
        "connections": {"stripe": StandIn(str)},
    }
    with pytest.raises(UsageError):
        simulate(Scenario(teams=[Team(**valid | options)]))
