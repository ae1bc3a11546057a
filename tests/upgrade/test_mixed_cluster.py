"""A cluster with the real version 0.2.0 and this one exchanges mail, and names what it lacks."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.stewards.history import MAX_RECENT_ROSTERS
from tests.support.tasks.git_repositories import run_git
from tests.support.upgrade_team import Machine, Team, assert_mail_is_exchanged, tick_machines

pytestmark = [pytest.mark.slow, pytest.mark.posix]


def list_upgrade_warnings(machine: Machine) -> list[str]:
    """Return the texts about versions in `peer status` and `peer doctor`."""
    notices = machine.query("status")["concerns"]
    findings = machine.query("doctor")["checks"]
    return [
        *(notice["text"] for notice in notices if notice["key"] == "upgrade"),
        *(finding["text"] for finding in findings if finding["check"] == "versions"),
    ]


@pytest.mark.parametrize("upgraded", ["kay", "core"])
def test_mail_knowledge_and_halts_work_with_either_version_as_steward(
    team: Team, upgraded: str
) -> None:
    getattr(team, upgraded).upgrade()
    (team.base / "plan.txt").write_text("the plan")
    for sender, recipient in ((team.kay, team.core), (team.core, team.kay)):
        [message_id] = sender.query(f"send {recipient.name} hi --encrypt --attach plan.txt")["ids"]
        [insight_id] = sender.query(f"share '{sender.name} uses port 81'")["ids"]
        tick_machines(recipient, sender)
        [saved] = recipient.query(f"save {message_id}")["saved"]
        assert Path(saved["path"]).read_text() == "the plan"
        assert insight_id in recipient.execute("recall port --json").stdout
        assert message_id not in [message["id"] for message in sender.query("outbox")]
    team.kay.execute("halt core --because maintenance")
    team.core.execute("send kay hello", code=6)
    team.kay.execute("resume core")
    team.kay.execute("network move second")
    tick_machines(team.kay, team.core)
    team.kay.share.rename(team.base / "unused")
    assert_mail_is_exchanged(team.core, team.kay)


def test_status_and_doctor_name_exactly_the_old_peers_after_one_tick(team: Team) -> None:
    team.core.upgrade()
    team.core.execute("share 'This writes a heartbeat without a tick'")
    tick_machines(team.kay)  # Version 0.2 stores that heartbeat without its new fields.
    team.kay.upgrade()
    tick_machines(team.kay)
    assert list_upgrade_warnings(team.kay) == [
        "scout runs version 0.2",
        "scout@lab runs version 0.2",
    ]
    team.scout.upgrade()
    tick_machines(team.scout, team.kay)
    assert list_upgrade_warnings(team.kay) == []


def test_commands_name_the_peer_that_lacks_their_feature(team: Team) -> None:
    """TEAM-79."""
    kay = team.kay
    kay.upgrade()
    tick_machines(kay)
    run_git(team.base, "init", "-q", "--bare", "team.git")
    move = f"network move file://{team.base}/team.git"
    for command, code in {
        "do hello --method echo --on scout": 2,
        "task move --from kay --to scout": 2,
        "send scout/shop hello": 2,
        move: 2,
        "do hello --method echo --squad dev": 0,
        "squad coordinator dev core": 0,
    }.items():
        assert "version 0.2" in kay.execute(command, code).stderr, command
    team.core.upgrade()
    tick_machines(team.core)
    kay.execute("revoke scout --because lost")
    kay.execute(move)


def test_old_submitter_learns_why_its_task_is_refused(team: Team) -> None:
    """TEAM-79."""
    team.core.upgrade()
    task_id = team.kay.query("do hello --method echo --on core")["id"]
    team.kay.wait_for_state(task_id, "failed", team.core)
    assert "upgrade soma-network" in team.kay.query(f"task show {task_id}")["why"]


def test_task_sent_before_the_version_was_known_runs_after_the_upgrade(team: Team) -> None:
    """TEAM-79."""
    kay = team.kay
    kay.upgrade()
    task_id = kay.query("do hello --method echo --on core")["id"]
    tick_machines(team.core, kay)
    assert "core runs version 0.2" in kay.query(f"task show {task_id}")["reason"]
    team.core.upgrade()
    tick_machines(team.core)
    kay.wait_for_state(task_id, "done", team.core)


@pytest.mark.parametrize("command", ["steward rotate --new-key", "steward reset kay --since 1s"])
def test_old_peer_is_named_at_a_key_change_and_works_after_its_upgrade(
    team: Team, command: str
) -> None:
    kay = team.kay
    kay.upgrade()
    assert "scout@lab run version 0.2" in kay.execute(command).stderr
    assert_mail_is_exchanged(kay, team.core)
    assert "0.3" in kay.execute("invite late").stderr
    team.core.upgrade()
    tick_machines(team.core)
    assert_mail_is_exchanged(team.core, kay)


def test_upgraded_member_follows_an_old_stewards_new_key(team: Team) -> None:
    team.core.upgrade()
    team.kay.execute("steward rotate --new-key")
    tick_machines(team.core)
    assert_mail_is_exchanged(team.core, team.kay)


def test_old_peer_joins_after_the_roster_history_was_packed(team: Team) -> None:
    team.kay.upgrade()
    for number in range(MAX_RECENT_ROSTERS):
        team.kay.execute(f"squad {'remove' if number % 2 else 'add'} dev scout")
    assert list(team.kay.share.glob("charter/history.*"))
    late = team.add_machine("late")
    team.admit(late)
    assert_mail_is_exchanged(late, team.core)
