"""The user's machines notify and pass on replies while the laptop kay is off."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import pytest

from peer.channels import notifier_exchange as notifiers
from peer.channels.notifier_exchange import find_notifiers
from peer.coding.sessions.runtime import registry
from peer.coding.tasks.policy import notifiers as policy
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.transfer import submissions
from peer.coding.tasks.views.notifiers import summarize_notifiers
from peer.home.config import settings
from peer.home.local_peer import LocalPeer
from peer.home.storage.state_keys import KeyFamily, TextKey
from peer.interfaces.views.action_items import list_action_items
from peer.trust import members
from tests.support.agents.sessions import SessionOpener, open_session
from tests.support.homes import sessions as homes
from tests.support.shared_approvals import ask_for_refund, install_refunds
from tests.support.tasks import submit
from tests.support.tasks.network import (
    run_ready_tasks,
    submit_plan_file,
)
from tests.support.tasks.night import ALL, SECRET, SERVERS, Night, night

__all__ = ["night", "open_session"]

PLAN = "".join(
    f'[[task]]\nname = "{name}"\ntext = "{name}"\nsquad = "kay"\n' for name in ("sand", "paint")
)


pytestmark = pytest.mark.integration


def list_notifiers(peer: LocalPeer, tasks: Sequence[Task]) -> tuple[str, ...]:
    known = find_notifiers(peer)
    assert known is not None
    return summarize_notifiers(peer, known, tasks).peers


@pytest.mark.parametrize(("configured", "awake"), [(("kay",), SERVERS), (ALL, ALL)])
def test_finished_plan_is_sent_once(
    night: Night, tmp_path: Path, configured: tuple[str, ...], awake: tuple[str, ...]
) -> None:
    for name in configured:
        night.configure(name, "webhook")
    path = tmp_path / "plan.toml"
    path.write_text(PLAN)
    tasks = submit_plan_file(night["kay"], str(path))
    night.run(*awake, minutes=8, work=True)
    assert night.list_senders("2 done") == ["scout"]
    night.run(*ALL, minutes=8)
    assert night.list_senders() == ["scout"]
    assert list_notifiers(night["kay"], tasks) == ("scout",)


def test_plan_that_finishes_after_a_failover_is_sent_once(night: Night, tmp_path: Path) -> None:
    night.configure("scout", "webhook")
    path = tmp_path / "plan.toml"
    path.write_text(PLAN + 'after = ["sand"]')
    submit_plan_file(night["kay"], str(path))
    night.run(*SERVERS)
    assert len(run_ready_tasks(night["core"])) == 1
    night.run(*SERVERS)
    night.run("core", minutes=12, work=True)
    night.run("kay", "core", minutes=12)
    assert night.list_senders("2 done") == night.list_senders() == ["core"]


def test_laptop_sends_if_the_notifier_cannot_reach_the_service(night: Night) -> None:
    night.configure("kay", "webhook")
    night.blocked = "scout"
    night.submit()
    night.run(*ALL, minutes=10, work=True)
    assert night.list_senders() == ["kay"]


def test_laptop_sends_to_a_target_that_it_does_not_share(night: Night) -> None:
    night.configure("scout", "bot")
    night.url += "/?file="
    night.configure("kay", "webhook")
    night.submit()
    night.run(*ALL, work=True)
    assert sorted(night.list_senders()) == ["kay", "scout"]


def test_laptop_repeats_the_question_of_a_silent_coordinator_once(night: Night) -> None:
    night.configure("kay", "webhook")
    night.submit(on="scout")
    night.ask()
    for _ in range(2):
        night.run("scout", "kay")
        night.run("kay", minutes=20)
    assert night.list_senders("colour") == ["scout", "kay"]


def test_dead_coordinator_without_a_standby_is_reported_once_by_each_machine(night: Night) -> None:
    night.configure("kay", "webhook")
    night.submit(on="scout")
    night.run("core", minutes=6)
    assert night.list_senders("scout") == ["core"]
    night.run("kay", "core", minutes=14)
    assert night.list_senders() == ["core", "kay"]


def test_stall_is_sent_once(night: Night) -> None:
    night.configure("kay", "webhook")
    submit.add_task(night["kay"], "paint", options=TaskOptions(squad="kay", engine="mine"))
    for name in SERVERS:
        night[name].settings = settings.build_settings({"work.sandbox": "off"})
    night.run("core", "scout", minutes=5)
    assert night.list_senders("stalled") == ["scout"]
    night.run(*ALL, minutes=8)
    assert night.list_senders() == ["scout"]


@pytest.mark.parametrize("configured", [("kay",), ALL])
def test_replies_wait_for_the_laptop_and_apply_once(
    night: Night, configured: tuple[str, ...]
) -> None:
    """NOTIFY-7."""
    for name in configured:
        night.configure(name, "bot")
    task = night.submit()
    night.ask()
    night.reply(f"/tell {task.id[:8]} two coats")
    night.reply(f"/answer {task.id[:8]} green")
    night.run(*SERVERS)
    assert night.list_notes("scout", task) == []
    night.run(*ALL)
    assert night.list_notes("scout", task) == ["two coats", "green"]
    assert night.consumers == {"kay"}


def test_machine_that_the_task_does_not_name_is_no_notifier(
    night: Night, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(submissions, "choose_notifiers", lambda *_: ())
    night.configure("scout", "bot")
    task = night.submit()
    night.ask()
    night.reply(f"/answer {task.id[:8]} green")
    night.run(*SERVERS)
    # The user's own coordinator takes the answer all the same (ORDER-2).
    assert (len(night.list_notes("scout", task)), night.list_senders("colour")) == (1, [])


def test_targets_are_encrypted_and_a_removed_one_is_not_used(night: Night) -> None:
    """NOTIFY-6."""
    night.configure("kay", "webhook")
    task = night.submit()
    assert SECRET in str(notifiers.load_states(night["scout"]))
    assert SECRET not in str(homes.dump_tables(night["scout"]))
    night.configure("kay")
    notifiers.share_targets(night["kay"])
    night.run(*SERVERS, work=True)
    assert (night.get("scout", task).state, night.sent) == ("done", [])
    assert not list_notifiers(night["kay"], [task])


def test_machine_of_another_person_neither_gets_nor_uses_targets(night: Night) -> None:
    """NOTIFY-6."""
    night.enrol("dev")
    night.configure("kay", "webhook")
    task = night.submit()
    assert not notifiers.load_states(night["scout"])
    assert not list_notifiers(night["kay"], [task])
    with pytest.MonkeyPatch.context() as patch:
        for module in (policy, notifiers, members):
            patch.setattr(module, "list_own_machines", lambda _: list(SERVERS))
        submit.add_task(night["kay"], "forged", options=TaskOptions(squad="dev"))
    night.run(*SERVERS, minutes=5, work=True)
    assert not night.sent


def test_squad_server_tells_its_own_targets_without_revealing_them(night: Night) -> None:
    night.enrol("dev")
    for name in ("kay", "scout"):
        night.configure(name, "webhook")
    task = night.submit()
    night.run(*ALL, minutes=10, work=True)
    assert night.list_senders() == ["scout"]
    assert list_notifiers(night["kay"], [task]) == ("scout",)
    assert SECRET not in str(notifiers.load_states(night["core"]))


@pytest.mark.parametrize("is_signer_stored", [True, False])
def test_bot_of_a_key_thief_is_dropped_with_the_key(
    night: Night, monkeypatch: pytest.MonkeyPatch, is_signer_stored: bool
) -> None:
    """NOTIFY-6. Version 0.5 has not stored the signer with the targets."""
    night.configure("core", "bot")
    night.run(*SERVERS)
    if not is_signer_stored:
        monkeypatch.setattr(notifiers, "NOTIFIER_SIGNER", KeyFamily(TextKey, "unused"))
    thief = night["core"].address
    assert notifiers.load_states(night["scout"])[thief].bots
    night.network.rekey("core", "compromised")
    night.run("scout")
    assert thief not in notifiers.load_states(night["scout"])


def test_stuck_session_is_sent_once_after_a_delay_to_another_machines_target(
    night: Night, open_session: SessionOpener
) -> None:

    def list_stuck(name: str) -> list[tuple[str, str]]:
        items = list_action_items(night[name])
        return [(item.subject, item.since) for item in items if item.kind == "stuck_session"]

    night.configure("kay", "webhook")
    night.run(*ALL)
    scout = night["scout"]
    agent = open_session(scout)
    registry.record_stuck(scout, agent.id, "waiting")
    night.run(*ALL, minutes=1)
    registry.record_stuck(scout, agent.id, "")
    night.run(*ALL)
    assert night.sent == []

    registry.record_stuck(scout, agent.id, "limited")
    night.run(*ALL, minutes=2)
    assert night.list_senders("peer handoff --session shop") == ["scout"]
    night.run(*ALL, minutes=20)
    assert night.list_senders() == ["scout"]
    assert list_stuck("core") == list_stuck("scout") != []

    homes.dismiss_session_alert(scout, agent.id)
    registry.record_stuck(scout, agent.id, "limited")
    night.run(*ALL)
    assert list_stuck("core") == list_stuck("scout") == []


@pytest.mark.parametrize("configured", [("kay",), ("core",), ALL])
def test_shared_request_is_sent_once_by_its_host(
    night: Night, monkeypatch: pytest.MonkeyPatch, configured: tuple[str, ...]
) -> None:
    install_refunds(monkeypatch)
    for name in configured:
        night.configure(name, "webhook")
    night.run(*ALL)
    ask_for_refund(night["core"])
    night.run("core")
    assert night.list_senders("1042") == ["core"]
    night.run(*ALL)
    assert [item.kind for item in list_action_items(night["kay"], offline=True)] == ["approval"]
    assert night.list_senders("1042") == ["core"]
