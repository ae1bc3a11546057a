"""`peer channel add` and `remove`, against the local servers."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from peer.channels.bots.accounts import list_accounts, open_bot
from peer.channels.bots.base import SendError
from peer.channels.delivery import open_detector
from peer.channels.election import list_accounts_to_read, list_shared_accounts
from peer.home.agent_programs import PROGRAM_MARKERS
from peer.interfaces.chat import pairing
from peer.interfaces.cli.commands import channel as channel_command
from soma_protocol.records import replace
from tests.support.agent_machines import Machine, create_laptop
from tests.support.bots.discord import DiscordServer
from tests.support.bots.server import LocalServer
from tests.support.bots.telegram import TelegramServer

pytestmark = pytest.mark.costly


@pytest.fixture(params=[TelegramServer, DiscordServer])
def phone(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalServer]:
    """Yield a phone whose owner sends each code, after attempts that must not count."""

    def send_code(instructions: str) -> None:
        code = re.findall(r"pair-\w+", instructions)[-1]
        server.type("pair-0123456789ab", origin="stranger")
        server.type(code, origin="stranger", is_forwarded=True)
        server.type(code, origin="group")
        server.type("Before")
        server.type(f"/start {code}")

    monkeypatch.setattr(channel_command, "_show_instructions", send_code)
    monkeypatch.setattr(pairing, "_POLL_INTERVAL_MS", 10)
    monkeypatch.setattr("peer.engines.environment.start_user_process", refuse_process)
    with request.param() as server:
        yield server


def refuse_process(*arguments: object) -> None:
    raise OSError("these tests read the chat themselves")


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return create_laptop(tmp_path, monkeypatch)


def connect(
    machine: Machine, phone: LocalServer, *options: str, token: str = "", **fields: Any
) -> Any:
    service, path = phone.account.service, machine.base / "token"
    path.write_text(token or phone.account.token)
    machine("config", "set", f"{service}.url", phone.account.url)
    result = machine("channel", "add", service, "--file", str(path), "--json", *options, **fields)
    assert path.read_text() not in result.stdout + result.stderr
    path.unlink()
    return json.loads(result.stdout or "null")


def read_texts(machine: Machine, name: str) -> list[str]:
    with machine.open(name) as host:
        accounts = list_accounts_to_read(host)
    for account in accounts:
        with open_bot(account) as bot:
            return [event.text for event in bot.receive("") if event.has_content]
    return []


def test_the_private_chat_that_sends_the_code_is_paired(
    laptop: Machine, phone: LocalServer
) -> None:
    """NOTIFY-30, NOTIFY-33."""
    result = connect(laptop, phone)
    assert (result["user"], result["reader"], result["service_running"]) == ("7", "kay", False)
    assert ("status" in phone.commands, len(phone.messages)) == (True, 1)
    phone.type("After")
    assert read_texts(laptop, "kay") == ["After"]
    token = phone.account.token
    files = [path for path in laptop.base.rglob("*") if path.is_file()]
    (stored,) = (path for path in files if token.encode() in path.read_bytes())
    assert stored.match("peers/*/key*")
    assert sys.platform == "win32" or not stored.stat().st_mode & 0o077
    with laptop.open("kay") as host:
        assert token not in open_detector(host).mask(f"It is {token}")

    assert laptop("channel", "remove", phone.account.service, "--json").json["removed"]
    assert (stored.exists(), read_texts(laptop, "kay")) == (False, [])


def test_the_latest_pairing_reads_even_if_the_earlier_machine_was_off(
    laptop: Machine, phone: LocalServer
) -> None:
    """NOTIFY-31."""
    server = laptop.invite("server", "--mine")
    laptop.add_agent("books")
    connect(laptop, phone)
    laptop("tick", "--all")
    server("tick")
    assert connect(server, phone)["remote_agents"] == ["books"]
    phone.type("Refund it")
    with pytest.raises(SendError):
        read_texts(laptop, "kay")
    laptop("tick")
    assert (read_texts(laptop, "kay"), read_texts(server, "server")) == ([], ["Refund it"])

    removal = server("channel", "remove", phone.account.service, "--json").json
    assert removal["still_connected"] == ["kay"]
    laptop("tick")
    with laptop.open("kay") as host:
        assert list_shared_accounts(host) == []


def test_a_pairing_is_the_latest_although_the_clock_is_behind(
    laptop: Machine, phone: LocalServer
) -> None:
    with open_bot(replace(phone.account, paired_at=4_000_000_000_999)) as earlier:
        earlier.set_commands({})
        connect(laptop, phone)
        assert earlier.fetch_pairing_time() > earlier.account.paired_at


def test_a_refused_or_expired_pairing_changes_nothing(
    laptop: Machine, phone: LocalServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """NOTIFY-30."""
    service = phone.account.service
    connect(laptop, phone, env={min(PROGRAM_MARKERS): "1"}, code=6)
    laptop("channel", "remove", service, env={min(PROGRAM_MARKERS): "1"}, code=6)
    connect(laptop, phone, phone.account.token, code=2)
    connect(laptop, phone, token="two words", code=2)
    connect(laptop, phone, token=f"{phone.account.token}x", code=1)
    monkeypatch.setattr(pairing, "CODE_LIFETIME_MINUTES", 0)
    connect(laptop, phone, code=4)
    with laptop.open("kay") as host:
        assert (list_accounts(host.settings), phone.commands) == ([], {})
