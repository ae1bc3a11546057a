"""The user's machines notify once and pass on replies while the laptop kay is off."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from peer.core.config import settings
from peer.core.local_peer import LocalPeer
from peer.core.notification_scan import is_scan_due
from peer.integrations.notifications.sync import sync_notifications
from peer.storage.tasks.options import TaskOptions
from peer.storage.tasks.rows import Task
from peer.tasks.budgets.limits import list_spending_tasks
from peer.tasks.lifecycle.outcome import AttemptOutcome
from peer.tasks.policy import delegates
from peer.tasks.submission import submit
from peer.tasks.submission.chat_commands import submit_chat_command
from peer.tasks.transfer import notifiers, submissions
from peer.views.notifiers import summarize_notifiers
from peer.worker.loop import run_slot
from soma_protocol.errors import HumanNeededError
from tests.support import homes
from tests.support.servers.json_server import serve_json
from tests.support.tasks.network import (
    STUB_ENGINE_SETTINGS,
    make_governed_network,
    run_ready_tasks,
    submit_plan_file,
)

SERVERS = ("scout", "core")
ALL = ("kay", *SERVERS)
SECRET = "copper-key"
PLAN = "".join(
    f'[[task]]\nname = "{name}"\ntext = "{name}"\nsquad = "kay"\n' for name in ("sand", "paint")
)


class Night:
    """The coordinator scout, the standby core, a webhook, and a bot that deletes like Telegram."""

    def __init__(self) -> None:
        self.network = make_governed_network()
        self.url = ""
        self.running = ""
        self.blocked = ""
        self.sent: list[tuple[str, str]] = []
        self.updates: list[dict[str, Any]] = []
        self.offset = 0
        self.consumers: set[str] = set()
        for name in ALL:
            self.configure(name)
            self[name].next_tick_ms = 60_000
        self.enrol("kay", "owner")

    def __getitem__(self, name: str) -> LocalPeer:
        return self.network.peers[name]

    def enrol(self, squad: str, *steward_roles: str) -> None:
        self.squad = squad
        roles = {"kay": steward_roles, "scout": (f"coordinator/{squad}",), "core": ()}
        self.network.roles = {name: (*roles[name], f"squad/{squad}") for name in ALL}
        self.network.sign_roster(self.network.members())
        self.run(*ALL, minutes=2)

    def configure(self, name: str, target: str = "") -> None:
        values: dict[str, dict[str, str]] = {
            "": {},
            "webhook": {"notify.urls": f"{self.url}/{SECRET}"},
            "bot": {"telegram.chat": "42", "telegram.url": self.url},
        }
        defaults = STUB_ENGINE_SETTINGS | {"work.sandbox": "off"}
        self[name].settings = settings.build_settings(defaults | values[target])

    def respond(self, body: dict[str, Any]) -> tuple[int, dict[str, Any]]:
        if self.running == self.blocked:
            return 503, {}
        if "text" in body:
            self.sent.append((self.running, body["text"]))
        elif body["offset"] > self.offset:
            self.offset = body["offset"]
            self.consumers.add(self.running)
        return 200, {"result": self.updates[self.offset :]}

    def run(self, *names: str, minutes: int = 3, work: bool = False) -> None:
        for _ in range(minutes):
            self.network.clock.advance(60_000)
            for name in names:
                self.running = name
                self.network.tick(name)
                if work:
                    run_ready_tasks(self[name])
                if is_scan_due(self[name]) or self[name].settings.telegram.chat:
                    sync_notifications(self[name])

    def submit(self, **options: Any) -> Task:
        task_options = TaskOptions(**options or {"squad": self.squad})
        task = submit.add_task(self["kay"], "paint", options=task_options)
        self.run(*SERVERS)
        return self.get("kay", task)

    def ask(self, question: str = "Which colour?") -> None:
        for name in SERVERS:
            self.running = name
            run_slot(self[name], 0, lambda *_: AttemptOutcome(question=question))
        self.run(*SERVERS)

    def reply(self, text: str) -> None:
        message = {"chat": {"id": 42}, "text": text}
        self.updates.append({"update_id": len(self.updates), "message": message})

    def get(self, name: str, task: Task) -> Task:
        return homes.get_task(self[name], task.id)

    def list_notes(self, name: str, task: Task) -> list[str]:
        return [note.text for note in homes.list_task_notes(self[name], self.get(name, task))]

    def list_senders(self, part: str = "") -> list[str]:
        return [name for name, text in self.sent if part in text]


pytestmark = pytest.mark.integration


@pytest.fixture
def night(monkeypatch: pytest.MonkeyPatch) -> Iterator[Night]:
    monkeypatch.setenv("TELEGRAM_TOKEN", f"123:{SECRET}")
    machines = Night()
    with serve_json(machines.respond) as (machines.url, _):
        yield machines


@pytest.mark.parametrize(
    ("configured", "awake"), [(("kay",), SERVERS), (("scout",), SERVERS), (ALL, ALL)]
)
def test_finished_plan_is_sent_once(
    night: Night, tmp_path: Path, configured: tuple[str, ...], awake: tuple[str, ...]
) -> None:
    """NOTIFY-5."""
    for name in configured:
        night.configure(name, "webhook")
    path = tmp_path / "plan.toml"
    path.write_text(PLAN)
    tasks = submit_plan_file(night["kay"], str(path))
    night.run(*awake, minutes=8, work=True)
    assert night.list_senders("2 done") == ["scout"]
    night.run(*ALL, minutes=8)
    assert night.list_senders() == ["scout"]
    assert summarize_notifiers(night["kay"], tasks).peers == ("scout",)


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


def test_laptop_sends_if_the_delegate_cannot_reach_the_service(night: Night) -> None:
    night.configure("kay", "webhook")
    night.blocked = "scout"
    night.submit()
    night.run(*ALL, minutes=10, work=True)
    night.blocked = ""
    night.run(*ALL, minutes=10)
    assert night.list_senders() == ["kay"]


def test_dead_coordinator_without_a_standby_is_reported_once(night: Night) -> None:
    night.configure("kay", "webhook")
    night.submit(on="scout")
    night.run("core", minutes=6)
    assert night.list_senders("scout") == ["core"]
    night.run("kay", "core", minutes=14)
    assert night.list_senders() == ["core"]


def test_stall_is_sent_once(night: Night) -> None:
    night.configure("kay", "webhook")
    submit.add_task(night["kay"], "paint", options=TaskOptions(squad="kay", engine="mine"))
    for name in SERVERS:
        night[name].settings = settings.build_settings({"work.sandbox": "off"})
    night.run("core", "scout", minutes=5)
    assert night.list_senders("stalled") == ["scout"]
    night.run(*ALL, minutes=8)
    assert night.list_senders() == ["scout"]


@pytest.mark.parametrize(
    ("configured", "awake"),
    [
        (("kay",), ALL[::-1]),
        (("kay",), ("core",)),
        (("scout",), SERVERS),
        (("core",), ("core",)),
        (ALL, ALL),
    ],
)
def test_replies_apply_once_and_reach_the_laptop(
    night: Night, configured: tuple[str, ...], awake: tuple[str, ...]
) -> None:
    """NOTIFY-7: with only core awake, the coordinator has died while the question was open."""
    for name in configured:
        night.configure(name, "bot")
    task = night.submit()
    night.ask()
    night.reply(f"/tell {task.id[:8]} two coats")
    night.reply(f"/answer {task.id[:8]} green")
    night.run(*awake, minutes=7)
    coordinator = "scout" if "scout" in awake else "core"
    assert night.list_notes(coordinator, task) == ["two coats", "green"]
    night.reply(f"/cancel {task.id[:8]}")
    night.run(*awake)
    assert night.get(coordinator, task).state == "cancelled"
    night.run("kay", coordinator)
    assert night.get("kay", task).state == "cancelled"
    assert night.list_notes("kay", task) == ["two coats", "green"]
    assert night.list_senders("colour") == ["scout"]
    assert night.consumers <= {configured[0]}


def test_used_answer_survives_a_failover_and_answers_no_later_question(night: Night) -> None:
    night.configure("kay", "bot")
    task = night.submit()
    night.ask()
    night.reply(f"/answer {task.id[:8]} green")
    night.run(*SERVERS)
    night.ask("Which brush?")
    night.run("core", minutes=7)
    night.run("kay", "core")
    assert night.get("core", task).is_coordinated_here
    assert night.get("core", task).state == "needs_input"
    assert night.list_notes("core", task) == ["green"]
    assert list_spending_tasks(night["kay"], night["scout"].address), "its budget stays reserved"


def test_delegate_grants_no_permission_and_starts_no_task(night: Night) -> None:
    """NOTIFY-8."""
    night.configure("kay", "bot")
    task = night.submit()
    night.ask(f"May the agent run a command once?\n(request {'a' * 32})")
    night.reply(f"/answer {task.id[:8]} yes")
    night.reply("echo hello")
    night.run(*SERVERS)
    assert night.get("scout", task).state == "needs_input"
    assert not run_ready_tasks(night["scout"])
    for action in ("accept", "reject", "retry", "rebase", "merged"):
        with pytest.raises(HumanNeededError):
            submit_chat_command(night["scout"], night.get("scout", task), action, "x", "a" * 12)
    night.run(*ALL)
    assert run_ready_tasks(night["kay"]) == ["echo hello"]


def test_machine_that_the_task_does_not_name_is_no_delegate(
    night: Night, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(submissions, "choose_delegates", lambda *_: ())
    night.configure("scout", "bot")
    task = night.submit()
    night.ask()
    night.reply(f"/answer {task.id[:8]} green")
    night.run(*SERVERS)
    assert (night.list_notes("scout", task), night.list_senders("colour")) == ([], [])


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
    assert not summarize_notifiers(night["kay"], [task]).peers


def test_machine_of_another_person_neither_gets_nor_uses_targets(night: Night) -> None:
    """NOTIFY-6."""
    night.enrol("dev")
    night.configure("kay", "webhook")
    task = night.submit()
    assert not notifiers.load_states(night["scout"])
    assert not summarize_notifiers(night["kay"], [task]).peers
    with pytest.MonkeyPatch.context() as patch:
        for module in (delegates, notifiers):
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
    assert summarize_notifiers(night["kay"], [task]).peers == ("scout",)
    assert SECRET not in str(notifiers.load_states(night["core"]))


def test_bot_of_a_key_thief_is_dropped_with_the_key(night: Night) -> None:
    """NOTIFY-6."""
    night.configure("core", "bot")
    night.run(*SERVERS)
    thief = night["core"].address
    assert notifiers.load_states(night["scout"])[thief].bot
    night.network.rekey("core", "compromised")
    night.run("scout")
    assert thief not in notifiers.load_states(night["scout"])
