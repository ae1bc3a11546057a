"""The next tick completes a takeover or a step down that was killed at any step."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pkgutil import resolve_name

import pytest

from peer.agents.standby_record import find_standby
from tests.support.moves import list_served
from tests.support.refunds import refund_order
from tests.support.standbys import Office, has_agent

pytestmark = pytest.mark.integration
TAKEOVER_STEPS = (
    "agents.identities.clear_identity",
    "agents.moving.files.write_files",
    "agents.hosting.create_database",
    "agents.moving.restore.restore_rows",
    "agents.moving.restore.store_term",
    "agents.moving.restore._sign_term",
    "agents.hosting.ensure_identity",
    "agents.hosting.register_peer",
    "agents.hosting.forget_standby",
    "agents.moving.restore.sync_terms",
)
STEP_DOWN_STEPS = (
    "agents.standby.step_down.refresh_documents",
    "agents.standby.step_down.report_stop",
    "agents.standby.step_down.keep_own_copy",
    "agents.standby.step_down.save_standby",
    "agents.identities.archive_calls",
    "agents.identities.stop_kept_servers",
    "agents.identities.clear_identity",
)


class Killed(BaseException):
    """The end of a process, which no handler of errors catches."""


@contextmanager
def kill_after(step: str) -> Iterator[None]:
    """Expect a block to be killed just after a function has returned."""
    function = resolve_name(f"peer.{step}")

    def run_and_die(*arguments, **options):
        function(*arguments, **options)
        raise Killed

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(f"peer.{step}", run_and_die)
        with pytest.raises(Killed):
            yield


@pytest.fixture
def dying(prepared: Office) -> Office:
    """Return the office, whose server has a request, and is dead at the standby's next tick."""
    office = prepared
    office.ask("One.")
    office.pass_ticks(1)
    office.ask("Two.")
    office.pass_ticks(2, office.laptop, office.mini)
    return office


def check_outcome(office: Office) -> None:
    """Check that the agent is only on mini with all of its work, and that it can move back."""
    office.pass_ticks(3)
    assert [office.find_host(machine) for machine in office.machines] == ["mini"] * 3
    assert not has_agent(office.server)
    with office.mini.open("mini") as host:
        assert find_standby(host, "books") is None
    assert (office.mini.base / "books/NOTES.md").read_text() == "Birch costs 14."
    assert list_served(office.mini) == ["One.", "Two."]
    assert refund_order(office, "A") == ["A"]
    for machine in office.machines:
        assert machine("approve", "--json").json == []
        assert "standby" not in machine("status", "attention", "--json").stdout
    assert office.move(office.server, living=office.mini)["admitted"]


@pytest.mark.parametrize("step", TAKEOVER_STEPS)
def test_next_tick_completes_a_killed_takeover(dying, step):
    """STANDBY-3."""
    with kill_after(step):
        dying.pass_ticks(1, dying.laptop, dying.mini)
    dying.mini("tick")
    dying.laptop("tick")
    assert dying.find_host() == "mini"
    check_outcome(dying)


@pytest.mark.parametrize("step", TAKEOVER_STEPS)
def test_host_that_returns_after_a_killed_takeover_leaves_one_agent(dying, step):
    """STANDBY-3, STANDBY-6."""
    with kill_after(step):
        dying.pass_ticks(1, dying.laptop, dying.mini)
    dying.pass_ticks(3)
    [host] = filter(has_agent, dying.machines)
    assert {dying.find_host(machine) for machine in dying.machines} == {host.base.name}
    assert list_served(host) == ["One.", "Two."]
    assert dying.laptop("approve", "--json").json == []


def test_report_for_the_term_of_a_killed_takeover_counts(dying):
    """STANDBY-6. The host stops after the term is published, and before the agent is restored."""
    for _ in range(2):
        with kill_after("agents.moving.restore._sign_term"):
            dying.pass_ticks(1, dying.laptop, dying.mini)
    dying.server("tick")
    assert not has_agent(dying.server)
    check_outcome(dying)


def test_approved_takeover_that_is_killed_needs_no_second_approval(office):
    """STANDBY-3, STANDBY-4."""
    office.prepare()
    office.ask("One.")
    office.pass_ticks(4, office.laptop, office.mini)
    [approval] = office.list_approvals(office.mini, "takeover")
    with kill_after("agents.moving.restore._sign_term"):
        office.mini("approve", approval["id"])
        office.mini("tick")
    office.mini("tick")
    assert office.list_approvals(office.mini, "takeover") == []
    assert has_agent(office.mini)


def test_tick_completes_a_killed_move_in_the_confirmed_directory(dying):
    """STANDBY-3."""
    directory = dying.mini.base / "elsewhere"
    with kill_after("agents.moving.restore._sign_term"), pytest.MonkeyPatch.context() as patch:
        patch.setattr("peer.agents.moving.handover._estimate_reply_ms", lambda *_: 0)
        dying.mini("agent", "move", "books", str(directory), "--yes")
    dying.mini("tick")
    shown = dying.mini("agent", "show", "books", "--json").json
    assert shown["directory"] == str(directory)
    assert not (dying.mini.base / "books/NOTES.md").exists()


@pytest.mark.parametrize("step", STEP_DOWN_STEPS)
def test_next_tick_completes_a_killed_step_down(dying, step):
    """STANDBY-6."""
    dying.pass_ticks(1, dying.laptop, dying.mini)
    with kill_after(step):
        dying.server("tick")
    dying.server("tick")
    assert not list(dying.server.home.glob("peers/books.*/home.db"))
    check_outcome(dying)
