"""The bot lists, tails and returns tasks once, whether the laptop kay is on or off."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.extensions.chat import replies
from peer.extensions.tasks.dispatch import launcher
from peer.extensions.tasks.lifecycle.outcome import AttemptOutcome
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.task_paths import LOG, get_task_dir
from peer.extensions.tasks.transfer import attempt_logs
from peer.extensions.tasks.transfer.live_output import OutputSender
from peer.extensions.tasks.transfer.publish import publish_records
from peer.extensions.tasks.worker.loop import run_slot
from peer.kernel.base.config.settings_editor import save_setting
from peer.kernel.base.local_peer import LocalPeer
from tests.support.homes import tasks as homes
from tests.support.repositories import repo
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.network import STUB_ENGINE_SETTINGS
from tests.support.tasks.night import ALL, SERVERS, Night, night

__all__ = ["night", "repo", "shop"]

pytestmark = pytest.mark.integration


@pytest.fixture
def bot(night: Night) -> Night:
    night.configure("kay", "bot")
    night.run(*ALL, minutes=1)
    return night


@pytest.fixture
def disks(bot: Night, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Give each machine a directory for mirrors and logs."""
    monkeypatch.setattr(launcher, "_is_worker_needed", lambda peer: False)
    for name in ALL:
        (tmp_path / name).mkdir()
        bot[name].folder = str(tmp_path / name)
        chat = {"telegram.chat": "42", "telegram.url": bot.url} if name == "kay" else {}
        for key, value in (STUB_ENGINE_SETTINGS | {"work.sandbox": "off"} | chat).items():
            save_setting(str(tmp_path / name), key, value)


def test_notifier_lists_finished_tasks_once(bot: Night) -> None:
    task = bot.submit()
    bot.run(*SERVERS, work=True)
    bot.sent.clear()
    bot.reply("/tasks")
    bot.run(*SERVERS)
    assert bot.list_senders(task.id[:8]) == bot.list_senders() == ["scout"]


@pytest.mark.parametrize("consumer", ["kay", "scout"])
def test_return_waits_for_the_submitter_and_needs_a_result(night: Night, consumer: str) -> None:
    """NOTIFY-8."""
    night.configure(consumer, "bot")
    task = night.submit(squad="kay", review=True)
    night.reply(f"/reject {task.id[:8]} too early")
    night.run(*SERVERS, minutes=1)
    night.run(*SERVERS, work=True)
    night.sent.clear()
    night.reply(f"/reject {task.id[:8]} too pale")
    night.run(*SERVERS)
    assert (night.get("scout", task).state, night.list_senders()) == ("review", ["scout"])
    night.run(*ALL, minutes=6, work=True)
    [note] = night.list_notes("scout", task)
    assert note.endswith("too pale")
    assert night.get("kay", task).attempt == 2


def test_returned_code_is_corrected_by_its_agent(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.extensions.tasks.dispatch.launcher.start_worker", lambda peer: False)
    task = shop.add_task()
    shop.run_until_idle("echo close > price.txt; echo done")
    command = replies.TaskCommand("reject", task.id, "make it right")
    for _ in range(2):
        replies.run_command(shop.peer, command, "a" * 12, "bot")
        shop.run_until_idle("echo right > price.txt; echo done")
    assert shop.read_branch_file(task, "price.txt") == "right"
    assert len(homes.list_attempts(shop.peer, task)) == 2


@pytest.mark.usefixtures("disks")
@pytest.mark.parametrize("awake", [ALL, SERVERS])
def test_tail_shows_a_running_remote_attempt_once(bot: Night, awake: tuple[str, ...]) -> None:
    """HANDOFF-52."""

    def work(peer: LocalPeer, task: Task) -> AttemptOutcome:
        folder = get_task_dir(peer, task.id)
        attempt_logs.mark_attempt_start(folder, attempt_logs.name_attempt(task.term, task.attempt))
        Path(folder, LOG).write_text(f"ghp_{'aB3d' * 9}\nfirst coat\n")
        sender = OutputSender(peer, task)
        bot.reply(f"/tail {task.id[:8]}")
        for _ in range(5):
            bot.run(*awake, minutes=1)
            publish_records(bot["scout"])  # A tick leaves attachments to a worker process.
            sender.send_due(task)
        senders.extend(bot.list_senders("\n| first coat"))
        return AttemptOutcome(result="done")

    senders: list[str] = []
    bot.submit(squad="kay", on="core")
    run_slot(bot["core"], 0, work)
    bot.run(*ALL)
    assert senders == bot.list_senders("first coat") == [awake[0]]
    assert not bot.list_senders("aB3d")
