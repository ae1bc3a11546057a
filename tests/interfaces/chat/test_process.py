"""The chat's process, as the service and a tick start it, against a fake Telegram server."""

from __future__ import annotations

import signal
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psutil
import pytest

from peer.service.tick.channels import CHAT_MODULE
from tests.support.harness.removal import install_only
from tests.support.peer_cli import PeerCli
from tests.support.polling import pause, wait_until
from tests.support.processes import end_processes, find_processes
from tests.support.servers.json_server import serve_json

pytestmark = [pytest.mark.integration, pytest.mark.posix]

OWNER = "kay"
NO_SLOT_SOON = "0 0 29 2 *"


class Telegram:
    """A bot that holds a long poll, and deletes the updates before an offset. It is a webhook too.

    Attributes:
        texts: The messages that the user has received.
        hooked: The texts that the webhook has received.
        polls: The path of each long poll.
        is_hanging: Whether the webhook does not answer.
    """

    def __init__(self) -> None:
        self.url = ""
        self.texts: list[str] = []
        self.hooked: list[str] = []
        self.polls: list[str] = []
        self.is_hanging = False
        self._updates: list[dict[str, Any]] = []
        self._offset = 0
        self._changed = threading.Condition()
        self._is_closed = False

    def respond(self, body: dict[str, Any]) -> tuple[int, dict[str, Any]]:
        with self._changed:
            if body["path"].endswith("/hook"):
                self.hooked.append(body["text"])
                self._changed.wait_for(lambda: self._is_closed or not self.is_hanging)
            elif "text" in body:
                self.texts.append(body["text"])
            elif "offset" in body:
                self._offset = max(self._offset, body["offset"])
                self.polls += [body["path"]] if "timeout" in body else []
                self._changed.wait_for(
                    lambda: self._is_closed or self._updates[self._offset :], body.get("timeout", 0)
                )
            return 200, {"result": self._updates[self._offset :]}

    def write(self, text: str) -> None:
        with self._changed:
            message = {"chat": {"id": 7}, "text": text}
            self._updates.append({"update_id": len(self._updates), "message": message})
            self._changed.notify_all()

    def wait_for(self, part: str) -> str:
        """Return the only message that contains a text."""
        wait_until(lambda: part in "".join(self.texts), f"no message has {part!r}")
        [text] = [text for text in self.texts if part in text]
        return text

    def close(self) -> None:
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()


@pytest.fixture
def telegram() -> Iterator[Telegram]:
    bot = Telegram()
    with serve_json(bot.respond) as (bot.url, _):
        yield bot
        bot.close()


@pytest.fixture
def cli(tmp_path: Path, telegram: Telegram) -> Iterator[PeerCli]:
    """Yield the commands of a machine with a bot, the agent scout, and no tick that is due soon."""
    machine = PeerCli(tmp_path)
    (tmp_path / "token").write_text("1:madeup")
    machine("init", str(machine.share), "--as", OWNER, "--no-passphrase", "--every", "never")
    directory = str(tmp_path / "scout")
    machine("agent", "add", "scout", directory, "--role", "Helps", "--run", "echo sunny", "--yes")
    machine("config", "set", "schedule.cron", NO_SLOT_SOON)
    machine("config", "set", "telegram.url", telegram.url)
    machine("config", "set", "telegram.token", str(tmp_path / "token"))
    machine("config", "set", "telegram.chat", "7")
    yield machine
    end_processes(lambda: find_processes(PEER_HOME=machine.home))


def find_readers(cli: PeerCli) -> list[psutil.Process]:
    return find_processes(CHAT_MODULE, PEER_HOME=cli.home)


@contextmanager
def run_service(cli: PeerCli) -> Iterator[None]:
    """Run `peer run`, and check that its end is that of the chat's process too."""
    service = cli.start("run", stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        yield
    finally:
        service.send_signal(signal.SIGINT)
        service.wait(60)
    wait_until(lambda: not find_readers(cli), "the chat's process is left")


def test_service_gets_an_answer_and_a_notification_to_the_user_without_tasks(
    cli: PeerCli, telegram: Telegram
) -> None:
    alone = install_only([], cli)
    alone("task", "list", code=2)
    alone("config", "set", "notify.urls", f"{telegram.url}/hook")
    with run_service(alone):
        wait_until(lambda: telegram.polls)
        telegram.write("/ask scout Any news?")
        assert telegram.wait_for("sunny").startswith("[scout #")

        telegram.write("/help")
        assert "task" not in telegram.wait_for("/reply ID TEXT")

        alone("send", "--as", "scout", OWNER, "Which colour?", "--kind", "question")
        wait_until(lambda: "Which colour?" in "".join(telegram.hooked))


def test_service_replaces_its_only_reader_after_a_kill_and_a_change_of_settings(
    cli: PeerCli, telegram: Telegram
) -> None:
    """NOTIFY-7."""
    with run_service(cli):
        wait_until(lambda: telegram.polls)
        cli("tick")
        [reader] = find_readers(cli)
        reader.kill()
        telegram.write("/ask scout Any news?")
        telegram.wait_for("sunny")

        (cli.base / "second").write_text("2:madeup")
        cli("config", "set", "telegram.token", str(cli.base / "second"))
        wait_until(lambda: "/bot2:" in telegram.polls[-1])
        cli("config", "set", "telegram.chat", "")
        wait_until(lambda: not find_readers(cli))


def test_tick_with_the_token_reads_the_chat_while_the_service_lacks_it(
    cli: PeerCli, telegram: Telegram
) -> None:
    cli("config", "set", "telegram.token", "BOT_TOKEN")
    with run_service(cli):
        wait_until(lambda: "notification" in cli("status", "attention", "--json").stdout)
        telegram.write("/help")
        token = {"BOT_TOKEN": "1:madeup"}
        wait_until(lambda: cli("tick", env=token).exit_code == 0 and telegram.texts)


def test_change_of_settings_lets_a_slow_notification_finish(
    cli: PeerCli, telegram: Telegram
) -> None:
    telegram.is_hanging = True
    cli("config", "set", "notify.urls", f"{telegram.url}/hook")
    cli("send", "--as", "scout", OWNER, "Why?", "--kind", "question")
    with run_service(cli):
        wait_until(lambda: telegram.hooked)
        [reader] = find_readers(cli)
        cli("config", "set", "schedule.cron", "1 0 29 2 *")
        pause(5, "the process must outlast the change, until the target answers")
        assert reader in find_readers(cli)
        telegram.close()
        wait_until(lambda: reader not in find_readers(cli))
    assert len(telegram.hooked) == 1


def test_target_that_hangs_does_not_keep_a_question_from_its_agent(
    cli: PeerCli, telegram: Telegram
) -> None:
    telegram.is_hanging = True
    cli("config", "set", "notify.urls", f"{telegram.url}/hook")
    cli("send", "--as", "scout", OWNER, "Why?", "--kind", "question")
    with run_service(cli):
        wait_until(lambda: telegram.hooked)
        telegram.write("/ask scout Any news?")
        wait_until(lambda: "sunny" in cli("inbox", "--json").stdout)
        assert "notification" not in cli("status", "attention", "--json").stdout, "it timed out"


def test_tick_reads_the_chat_once_through_the_recorded_proxy(
    cli: PeerCli, telegram: Telegram
) -> None:
    proxy = {"http_proxy": telegram.url, "no_proxy": "", "NO_PROXY": "", "TERM": "xterm"}
    cli("config", "set", "telegram.url", "http://127.0.0.1:1")
    cli("config", "set", "telegram.chat", "7", env=proxy)
    cli.env |= {"TERM": "dumb", "no_proxy": "", "NO_PROXY": ""}  # As a scheduler's.
    telegram.write("/ask scout Any news?")
    cli("tick")
    telegram.wait_for("[to scout]")
    wait_until(
        lambda: not find_processes(PEER_HOME=cli.home)
    )  # The turn has needed no further tick.
    cli("tick")
    telegram.wait_for("sunny")
    assert telegram.polls == []
