"""When a standby takes over unasked, when it asks, and when it does neither."""

from __future__ import annotations

import pytest

from peer import Turn
from tests.support.agent_machines import Machine
from tests.support.moves import list_served, take_turns
from tests.support.standbys import INTERVAL_MS, Office

pytestmark = pytest.mark.integration


@pytest.fixture
def ready(office: Office) -> Office:
    """Return the office, whose agent has a sandbox and the standby mini."""
    office.pretend_sandbox()
    office.prepare()
    return office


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


def test_standby_waits_until_work_is_due(ready):
    """STANDBY-3."""
    lose_server(ready, 6)
    assert not find_question(ready)
    ready.ask("One.")
    ready.mini("tick")
    assert serve_on_mini(ready) == ["One."]


def test_request_that_the_host_had_received_is_due(ready):
    """STANDBY-3."""
    ready.ask("One.")
    ready.pass_ticks(2)
    assert not list(ready.laptop.share.glob("peers/books/inbox/*.page"))
    lose_server(ready)
    assert serve_on_mini(ready) == ["One."]


def test_request_of_the_standby_is_due(ready):
    """STANDBY-3."""
    lose_server(ready)
    ready.mini("send", "books", "One.")
    for page in ready.laptop.share.glob("peers/books/inbox/*.page"):
        page.unlink()
    ready.mini("tick")
    assert ready.find_host(ready.mini) == "mini"


def test_held_call_is_due(ready):
    """STANDBY-3."""

    def call(turn: Turn) -> None:
        turn.call("shop", "POST", "/orders", data="{}")

    ready.ask("One.")
    take_turns(ready.server, call)
    ready.pass_ticks(3)
    assert not list(ready.laptop.share.glob("peers/books/inbox/*.page"))
    lose_server(ready)
    assert ready.find_host(ready.mini) == "mini"


def test_routine_is_due_only_from_its_time(office):
    """STANDBY-3."""
    office.pretend_sandbox()
    add_routine(office, 'every = "12m"')
    office.prepare()
    lose_server(office)
    assert not find_question(office)
    lose_server(office, 7)
    assert office.find_host(office.mini) == "mini"


def test_reminder_is_due_only_from_its_time(ready):
    """STANDBY-3."""

    def remind(turn: Turn) -> str:
        turn.add_routine("Chase the invoice.", at="9m")
        return "Noted."

    ready.ask("One.")
    take_turns(ready.server, remind)
    ready.pass_ticks(2)
    lose_server(ready)
    assert not find_question(ready)
    lose_server(ready)
    assert ready.find_host(ready.mini) == "mini"


def test_watched_folder_is_always_due(office, tmp_path):
    """STANDBY-3."""
    office.pretend_sandbox()
    (scans := tmp_path / "scans").mkdir()
    add_routine(office, f"watch = '{scans}'")
    office.prepare()
    lose_server(office)
    assert office.find_host(office.mini) == "mini"


def test_paused_agent_is_not_taken_over(ready):
    """STANDBY-3."""
    ready.server("agent", "pause", "books")
    ready.pass_ticks(1)
    ready.ask("One.")
    lose_server(ready)
    assert not find_question(ready)


def test_pause_that_the_host_has_missed_holds_on_the_standby(ready):
    """STANDBY-3."""
    ready.ask("One.")
    ready.laptop.run(["agent", "pause", "books"])
    lose_server(ready)
    assert ready.find_host(ready.mini) == "mini"
    assert serve_on_mini(ready) == []


@pytest.mark.parametrize("scope", [["books"], ["server"], ["mini"], []], ids=str)
def test_halt_defers_the_takeover(ready, scope):
    """STANDBY-3."""
    ready.ask("One.")
    ready.laptop("halt", *scope)
    lose_server(ready)
    assert not find_question(ready)
    ready.laptop("resume", *scope)
    lose_server(ready, 2)
    assert serve_on_mini(ready) == ["One."]


def test_standby_that_has_slept_asks_once_the_folder_has_caught_up(ready):
    """STANDBY-3, STANDBY-4."""
    ready.ask("One.")
    ready.pass_ticks(6, ready.laptop)
    lose_server(ready, 2)
    assert not find_question(ready)
    lose_server(ready)
    assert "asleep or offline" in find_question(ready)
    decide(ready)
    assert serve_on_mini(ready) == ["One."]


def test_sleep_before_the_last_heartbeat_does_not_count(ready):
    """STANDBY-3."""
    ready.pass_ticks(6, ready.server, ready.laptop)
    ready.pass_ticks(2)
    ready.ask("One.")
    lose_server(ready, 3)
    assert serve_on_mini(ready) == ["One."]


def test_second_of_two_machines_asks(office):
    """STANDBY-3, STANDBY-4."""
    office.pretend_sandbox()
    office.laptop("member", "revoke", "mini")
    office.machines = (office.server, office.laptop)
    office.prepare(office.laptop)
    office.ask("One.")
    office.pass_ticks(3, office.laptop)
    assert "no third machine" in find_question(office, office.laptop)


def test_third_machine_that_wakes_ends_the_question_after_a_delay(ready):
    """STANDBY-3, STANDBY-4."""
    ready.ask("One.")
    ready.pass_ticks(4, ready.mini)
    assert "no third machine" in find_question(ready)
    lose_server(ready, 2)
    assert find_question(ready)
    lose_server(ready, 3)
    assert serve_on_mini(ready) == ["One."]
    assert not ready.list_approvals(ready.mini, "takeover")


def test_standby_that_reconnects_waits_for_the_heartbeat_of_the_host(ready):
    """STANDBY-3: the third machine's heartbeat arrives first."""
    ready.ask("One.")
    ready.pass_ticks(5, ready.mini)
    lose_server(ready, 2)
    assert find_question(ready)
    ready.pass_ticks(1)
    assert not find_question(ready)
    assert list_served(ready.server) == ["One."]


def test_heartbeat_from_before_the_partition_is_no_sign_of_contact(ready, monkeypatch):
    """STANDBY-3: the standby reads it late, because it ticks less often than the host."""
    ready.ask("One.")
    monkeypatch.setattr(
        "peer.home.schedule.Schedule.compute_max_wait_ms", lambda *_: 5 * INTERVAL_MS
    )
    ready.mini("tick")
    ready.laptop("tick")
    ready.offset_ms += 4 * INTERVAL_MS
    ready.mini("tick")
    assert "no third machine" in find_question(ready)


def test_returning_host_does_not_take_the_agent_back_from_stale_files(ready):
    """STANDBY-3: the term and the third machine's heartbeat arrive before that of the new host."""
    ready.ask("One.")
    heartbeat = ready.laptop.share / "peers/mini/heartbeat.json"
    stale = heartbeat.read_bytes()
    lose_server(ready)
    assert ready.find_host(ready.mini) == "mini"
    ready.ask("Two.")
    heartbeat.write_bytes(stale)
    (ready.laptop.share / "peers/books/heartbeat.json").unlink()
    ready.pass_ticks(3, ready.laptop, ready.server)
    assert ready.find_host(ready.server) == "mini"
    assert not ready.list_approvals(ready.server, "takeover")
    ready.pass_ticks(2)
    assert serve_on_mini(ready) == ["One.", "Two."]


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
