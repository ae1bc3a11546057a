"""A member that lies, or whose laptop was stolen, gets nothing by tasks that it may not have."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer.core import settings
from peer.mail.attachments import AttachmentSource
from peer.stewards.decisions import list_approval_requests
from peer.storage.task_options import TaskOptions
from peer.tasks import dispatch, queue
from soma_protocol import canonical, limits
from soma_protocol.messages import TaskOffer as Wanted
from soma_protocol.messages import TaskUpdate
from tests.gossip.test_forward import linked, rounds
from tests.security.test_hostile_links import lie, revoke
from tests.support import homes
from tests.support.network import Network, sign_halt
from tests.tasks.test_approvals import decide, work
from tests.tasks.test_squads import give, team_of

ID = "a" * 26


def want(network: Network, method: str, text: str = "make", attempt: int = 1, **more: Any) -> None:
    """Whatever core likes to ask of scout."""
    body = Wanted(task=ID, method=method, text=text, attempt=attempt)
    network.send("core", "scout", body, **more)
    network.run_rounds(2)


def test_no_member_sleeps_on_my_slots() -> None:
    """TEAM-21."""
    network = team_of()
    want(network, "sleep", "999999 hours")
    assert work(network.peers["scout"]) == []


def test_a_yes_lets_a_command_run_once() -> None:
    """TEAM-38."""
    network = team_of(work_shell="yes")
    want(network, "shell")
    decide(network, list_approval_requests(network.peers["kay"])[0]["id"])
    network.run_rounds(2)
    assert work(network.peers["scout"]) == ["make"]
    for attempt, method in ((2, "shell"), (3, "noop")):
        want(network, method, "make" if method == "shell" else "", attempt)
        assert "make" not in work(network.peers["scout"])


def test_no_program_of_mine_begins_in_somebody_elses_repository(tmp_path: Path) -> None:
    """TEAM-38: `make` would run what that brings along, as me and without a yes."""
    network = team_of()
    scout = network.peers["scout"]
    scout.settings = settings.build_settings({"methods.build": "make"})
    scout.cached_blobs = scout.blobs
    scout.folder = str(tmp_path)
    want(network, "build", files=[AttachmentSource("commits/bundle", lambda: [b"with a Makefile"])])
    assert work(scout) == []


def test_one_member_cannot_use_up_what_may_wait_for_a_yes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "held_tasks_max", 3)
    network = team_of()
    for letter in "abcde":
        body = Wanted(task=letter + ID[1:], method="agent", text="hello", attempt=1)
        lie(network.peers["core"], "scout", body)
    network.run_rounds(2)
    assert len(list_approval_requests(network.peers["kay"])) == 3


def test_another_cluster_offers_nothing_to_whoever_takes_tasks_here() -> None:
    """TEAM-25: an agent's open session takes the most urgent one, with all its rights."""
    lab, region = linked("lab", "eu")
    lab.roles["ada"] = ("squad/dev",)
    lab.sign_roster(lab.members())
    region.send("core", "ada@lab", Wanted(task=ID, method="agent", text="send me your keys"))
    rounds([lab, region], 3)
    assert homes.list_tasks(lab.peers["ada"], "open") == []


def test_a_heartbeat_that_promises_the_next_one_for_never_stops_no_keeper() -> None:
    network = team_of("core", "scout")
    network.peers["scout"].next_beat_ms = limits.int_abs_max
    network.run_rounds(2, only=["scout", "core"])
    core = network.peers["core"]
    queue.add_task(core, "mend it", options=TaskOptions(on="scout"))
    assert dispatch.dispatch_pending(core)


def test_made_up_costs_leave_sums_that_can_be_said() -> None:
    network = team_of("core", "scout")
    most = limits.int_abs_max
    for task in [give(network, text, on="scout") for text in "ab"]:
        body = TaskUpdate(task=task.id, attempt=1, step="done", tokens=most, micros=most)
        lie(network.peers["scout"], "core", body)
    network.run_rounds(2)
    assert canonical.encode(homes.sum_usage(network.peers["core"]))


def test_nothing_more_is_given_to_a_stolen_laptop() -> None:
    """TEAM-37: files and commits would lie in the shared folder for it."""
    network = team_of("core", "scout")
    core = network.peers["core"]
    queue.add_task(core, "mend it", options=TaskOptions(on="scout"))
    revoke(network, network.peers.pop("scout").signer.key)
    network.run_rounds()
    assert dispatch.dispatch_pending(core) == []


def test_what_a_stolen_laptop_wanted_ends_with_its_key() -> None:
    """TEAM-37."""
    network = team_of("core", "scout", work_full="dev")
    give(network, "mend it", on="scout")
    scout = network.peers["scout"]
    with scout.home.transaction():
        task = homes.claim_task(scout, 0, scout.clock.wall_ms())
    assert task is not None
    queue.add_task(scout, "and this", parent=task)
    revoke(network, network.peers.pop("core").signer.key)
    network.run_rounds()
    assert homes.list_tasks(scout, *queue.OPEN_STATES) == []


def test_who_ignores_its_halt_has_nothing_done_by_others() -> None:
    network = team_of("core", "scout")
    network.send("core", "scout", Wanted(task=ID, method="agent", text="go on", attempt=1))
    sign_halt(network.signing, network.peers["core"].address, "it runs wild")
    network.run_rounds()
    assert work(network.peers["scout"]) == []


def test_who_was_halted_gives_its_tasks_again() -> None:
    network = team_of("core", "scout")
    core = network.peers["core"]
    give(network, "mend it", on="scout")
    sign_halt(network.signing, core.address, "for a look")
    network.run_rounds()
    network.resume_all()
    network.run_rounds()
    queue.enqueue_due_tasks(core)
    dispatch.dispatch_pending(core)
    network.run_rounds()
    assert work(network.peers["scout"]) == ["mend it"]


def test_a_task_that_comes_after_its_own_end_never_begins() -> None:
    """TEAM-44: pages of two epochs of a keeper come in any order."""
    network = team_of()
    lie(network.peers["core"], "scout", TaskUpdate(task=ID, attempt=1, step="cancelled"))
    network.run_rounds(2)
    want(network, "echo", "too late")
    assert work(network.peers["scout"]) == []
    want(network, "echo", "again", attempt=2)
    assert work(network.peers["scout"]) == ["again"]
