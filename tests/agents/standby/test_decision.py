"""A standby takes over unasked, asks or waits, depending on its evidence of the host's death."""

from __future__ import annotations

import pytest

from peer import Turn
from tests.support.agent_machines import Machine
from tests.support.moves import list_served, take_turns
from tests.support.standbys import INTERVAL_MS, Office

pytestmark = pytest.mark.integration


def lose_server(office: Office, count: int = 4) -> None:
    office.pass_ticks(count, office.laptop, office.mini)


def serve_on_mini(office: Office) -> list[str]:
    """Return the messages of the agent's turns, once their sender has said that they are open."""
    office.mini("tick")
    office.laptop("tick")
    return list_served(office.mini)


def find_question(office: Office, standby: Machine | None = None) -> str:
    """Return the text of the open takeover approval or "", and check that the agent has stayed."""
    standby = standby or office.mini
    assert office.find_host(standby) == "server"
    return "".join(map(str, office.list_approvals(standby, "takeover")))


def decide(office: Office, *options: str) -> None:
    [approval] = office.list_approvals(office.mini, "takeover")
    office.mini("approve", approval["id"], *options)


def add_routine(office: Office, settings: str) -> None:
    definition = office.directory / "agent.toml"
    definition.write_text(f'{definition.read_text()}[routines.due]\ntext = "Look."\n{settings}\n')
    office.server("agent", "add", "books", "--yes")
    office.pass_ticks(1)


def test_standby_waits_until_work_is_due(prepared):
    """STANDBY-3."""
    lose_server(prepared, 6)
    assert not find_question(prepared)
    prepared.ask("One.")
    prepared.mini("tick")
    assert serve_on_mini(prepared) == ["One."]


def test_request_that_the_host_had_received_is_due(prepared):
    """STANDBY-3."""
    prepared.ask("One.")
    prepared.pass_ticks(2)
    assert not list(prepared.laptop.share.glob("peers/books/inbox/*.page"))
    lose_server(prepared)
    assert serve_on_mini(prepared) == ["One."]


def test_request_of_the_standby_is_due(prepared):
    """STANDBY-3."""
    lose_server(prepared)
    prepared.mini("send", "books", "One.")
    for page in prepared.laptop.share.glob("peers/books/inbox/*.page"):
        page.unlink()
    prepared.mini("tick")
    assert prepared.find_host(prepared.mini) == "mini"


def test_held_call_is_due(prepared):
    """STANDBY-3."""

    def call(turn: Turn) -> None:
        turn.call("shop", "POST", "/orders", data="{}")

    prepared.ask("One.")
    take_turns(prepared.server, call)
    prepared.pass_ticks(3)
    assert not list(prepared.laptop.share.glob("peers/books/inbox/*.page"))
    lose_server(prepared)
    assert prepared.find_host(prepared.mini) == "mini"


def test_routine_is_due_only_from_its_time(office):
    """STANDBY-3."""
    office.pretend_sandbox()
    add_routine(office, 'every = "12m"')
    office.prepare()
    lose_server(office)
    assert not find_question(office)
    lose_server(office, 7)
    assert office.find_host(office.mini) == "mini"


def test_reminder_is_due_only_from_its_time(prepared):
    """STANDBY-3."""

    def remind(turn: Turn) -> str:
        turn.add_routine("Chase the invoice.", at="9m")
        return "Noted."

    prepared.ask("One.")
    take_turns(prepared.server, remind)
    prepared.pass_ticks(2)
    lose_server(prepared)
    assert not find_question(prepared)
    lose_server(prepared)
    assert prepared.find_host(prepared.mini) == "mini"


def test_watched_folder_is_always_due(office, tmp_path):
    """STANDBY-3."""
    office.pretend_sandbox()
    (scans := tmp_path / "scans").mkdir()
    add_routine(office, f"watch = '{scans}'")
    office.prepare()
    lose_server(office)
    assert office.find_host(office.mini) == "mini"


def test_paused_agent_is_not_taken_over(prepared):
    """STANDBY-3."""
    prepared.server("agent", "pause", "books")
    prepared.pass_ticks(1)
    prepared.ask("One.")
    lose_server(prepared)
    assert not find_question(prepared)


def test_pause_that_the_host_has_missed_holds_on_the_standby(prepared):
    """STANDBY-3."""
    prepared.ask("One.")
    prepared.laptop.run(["agent", "pause", "books"])
    lose_server(prepared)
    assert prepared.find_host(prepared.mini) == "mini"
    assert serve_on_mini(prepared) == []


@pytest.mark.parametrize("scope", [["books"], ["server"], ["mini"], []], ids=str)
def test_halt_defers_the_takeover(prepared, scope):
    """STANDBY-3."""
    prepared.ask("One.")
    prepared.laptop("halt", *scope)
    lose_server(prepared)
    assert not find_question(prepared)
    assert "standby" not in prepared.mini("tick", "--json").stdout  # It has not tried and failed.
    prepared.laptop("resume", *scope)
    lose_server(prepared, 2)
    assert serve_on_mini(prepared) == ["One."]


@pytest.mark.parametrize("scope", [["books"], ["server"], []], ids=str)
def test_halted_host_with_waiting_work_keeps_its_agent(prepared, scope):
    """STANDBY-3."""
    prepared.ask("One.")
    prepared.laptop("halt", *scope)
    prepared.pass_ticks(6)
    assert not find_question(prepared)
    prepared.laptop("resume", *scope)
    prepared.pass_ticks(1, prepared.mini, prepared.laptop, prepared.server)
    assert not find_question(prepared)
    assert list_served(prepared.server) == ["One."]


def test_standby_that_has_slept_asks_once_the_folder_has_caught_up(prepared):
    """STANDBY-3, STANDBY-4."""
    prepared.ask("One.")
    prepared.pass_ticks(6, prepared.laptop)
    lose_server(prepared, 2)
    assert not find_question(prepared)
    lose_server(prepared)
    assert "asleep or offline" in find_question(prepared)
    decide(prepared)
    assert serve_on_mini(prepared) == ["One."]


def test_sleep_before_the_last_heartbeat_does_not_count(prepared):
    """STANDBY-3."""
    prepared.pass_ticks(6, prepared.server, prepared.laptop)
    prepared.pass_ticks(2)
    prepared.ask("One.")
    lose_server(prepared, 3)
    assert serve_on_mini(prepared) == ["One."]


def test_second_of_two_machines_asks(office):
    """STANDBY-3, STANDBY-4."""
    office.pretend_sandbox()
    office.laptop("member", "revoke", "mini")
    office.machines = (office.server, office.laptop)
    office.prepare(office.laptop)
    office.ask("One.")
    office.pass_ticks(3, office.laptop)
    assert "no third machine" in find_question(office, office.laptop)


def test_third_machine_that_wakes_ends_the_question_after_a_delay(prepared):
    """STANDBY-3, STANDBY-4."""
    prepared.ask("One.")
    prepared.pass_ticks(4, prepared.mini)
    assert "no third machine" in find_question(prepared)
    lose_server(prepared, 2)
    assert find_question(prepared)
    lose_server(prepared, 3)
    assert serve_on_mini(prepared) == ["One."]
    assert not prepared.list_approvals(prepared.mini, "takeover")


def test_standby_that_reconnects_waits_for_the_heartbeat_of_the_host(prepared):
    """STANDBY-3: the third machine's heartbeat arrives first."""
    prepared.ask("One.")
    prepared.pass_ticks(5, prepared.mini)
    lose_server(prepared, 2)
    assert find_question(prepared)
    prepared.pass_ticks(1)
    assert not find_question(prepared)
    assert list_served(prepared.server) == ["One."]


def test_heartbeat_from_before_the_partition_is_no_sign_of_contact(prepared, monkeypatch):
    """STANDBY-3: the standby reads it late, because it ticks less often than the host."""
    prepared.ask("One.")
    monkeypatch.setattr(
        "peer.home.schedule.Schedule.compute_max_wait_ms", lambda *_: 5 * INTERVAL_MS
    )
    prepared.mini("tick")
    prepared.laptop("tick")
    prepared.offset_ms += 4 * INTERVAL_MS
    prepared.mini("tick")
    assert "no third machine" in find_question(prepared)


def test_returning_host_does_not_take_the_agent_back_from_stale_files(prepared):
    """STANDBY-3: the term and the third machine's heartbeat arrive before that of the new host."""
    prepared.ask("One.")
    heartbeat = prepared.laptop.share / "peers/mini/heartbeat.json"
    stale = heartbeat.read_bytes()
    lose_server(prepared)
    assert prepared.find_host(prepared.mini) == "mini"
    prepared.ask("Two.")
    heartbeat.write_bytes(stale)
    (prepared.laptop.share / "peers/books/heartbeat.json").unlink()
    prepared.pass_ticks(3, prepared.laptop, prepared.server)
    assert prepared.find_host(prepared.server) == "mini"
    assert not prepared.list_approvals(prepared.server, "takeover")
    prepared.pass_ticks(2)
    assert serve_on_mini(prepared) == ["One.", "Two."]


def test_denial_holds_until_the_host_dies_again(office):
    """STANDBY-4."""
    office.prepare()
    office.ask("One.")
    lose_server(office)
    decide(office, "--deny")
    office.pretend_sandbox()
    lose_server(office)
    assert not find_question(office)
    office.pass_ticks(1)
    lose_server(office, 8)
    assert serve_on_mini(office) == ["One."]


def test_question_ends_when_the_host_returns(office):
    """STANDBY-4."""
    office.prepare()
    office.ask("One.")
    lose_server(office)
    [approval] = office.list_approvals(office.laptop, "remote")
    office.pass_ticks(2)
    assert not find_question(office)
    assert not office.list_approvals(office.laptop, "remote")
    assert office.laptop.run(["approve", approval["id"]]).exit_code


def test_approval_is_void_once_the_host_has_returned(office):
    """STANDBY-4: it does not cover the next silence either."""
    office.prepare()
    office.ask("One.")
    lose_server(office)
    [approval] = office.list_approvals(office.laptop, "remote")
    office.laptop("approve", approval["id"])
    office.pass_ticks(2)
    assert not find_question(office)
    lose_server(office, 8)
    assert "no sandbox" in find_question(office)


def test_host_that_returns_after_the_approval_steps_down(office):
    """STANDBY-4."""
    office.prepare()
    office.ask("One.")
    lose_server(office)
    decide(office)
    office.mini("tick")
    office.pass_ticks(1)
    assert [office.find_host(machine) for machine in office.machines] == ["mini"] * 3
    assert serve_on_mini(office) == ["One."]


def test_standby_that_is_prepared_after_the_death_takes_over(office):
    """STANDBY-3."""
    office.pretend_sandbox()
    office.machines = (office.laptop, office.mini)
    office.ask("One.")
    office.pass_ticks(4)
    office.prepare()
    assert serve_on_mini(office) == ["One."]


def test_standby_that_has_never_seen_the_host_alive_asks(office):
    """STANDBY-3, STANDBY-4."""
    office.pretend_sandbox()
    office.pass_ticks(6, office.laptop)
    tablet = office.laptop.invite("tablet", "--mine")
    office.machines = (office.laptop, tablet)
    office.pass_ticks(1)
    office.prepare(tablet)
    office.ask("One.")
    office.pass_ticks(8)
    assert "asleep or offline" in find_question(office, tablet)
