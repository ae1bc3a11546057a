"""An agent with a shop connection, its owner's two machines, and the phones of two colleagues."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import pytest

from peer import CallPendingError, Peer, Turn
from peer.agents.connections.clients import send_approved_calls
from peer.agents.connections.transport import Call, Reply
from peer.agents.turn import TurnFunction, run_turn_in_process
from peer.home.config.settings import load_settings
from peer.home.local_peer import LocalPeer
from peer.interfaces.chat.invitations import create_code, invite_person
from peer.interfaces.chat.sync import sync_notifications
from tests.support.agent_machines import create_laptop
from tests.support.bots.chats import refuse_process
from tests.support.bots.memory import MemoryPhone
from tests.support.bots.phone import Phone, ShownMessage
from tests.support.copies import Shop
from tests.support.turns import AcceptingService

DEFINITION = """\
run = "cat"
people = ["manager", "cleaner"]

[connections.shop]
url = "http://127.0.0.1:9"
approvers = ["manager"]
"""


def serve(turn: Turn) -> str:
    """Refund the amount in "Refund N", ask or tell in "Ask NAME" or "Tell NAME", or else echo."""
    message = turn.messages[0]
    if message.call:
        return f"The refund is {message.call.state}."
    match message.text.split():
        case ["Refund", amount, *_]:
            with suppress(CallPendingError):
                turn.call("shop", "POST", "/refunds", data={"amount": int(amount)})
        case ["Ask", name]:
            turn.ask(name, "Is the flat clean?")
        case ["Tell", name]:
            turn.send(name, "The guests arrive early.")
        case _:
            return f"{message.sender} ({message.authority}): {message.text}"
    return ""


class Office(AcceptingService):
    """The agent clerk on the server, and a bot that one of the two machines reads.

    Attributes:
        owner: The owner's phone.
        reader: The machine that reads the bot.
        others: Further peers that take part in each round.
        function: The agent's behaviour.
        bodies: The body of each call that has reached the shop.
    """

    def __init__(self, shop: Shop, owner: Phone, reader: LocalPeer) -> None:
        self.shop, self.owner, self.reader = shop, owner, reader
        self.others: list[LocalPeer] = []
        self.function: TurnFunction = serve
        self.bodies: list[Any] = []

    def send(self, call: Call, idempotency_key: str) -> Reply:
        self.bodies.append(json.loads(call.data))
        return super().send(call, idempotency_key)

    def define(self, text: str) -> None:
        """Replace the agent's definition."""
        (self.shop.directory / "agent.toml").write_text(text)
        self.shop.server("agent", "add", "clerk", str(self.shop.directory), "--yes")

    def invite(self, name: str) -> str:
        """Return a new code."""
        code = create_code(self.reader)
        invite_person(self.reader, name, code)
        return code

    def join(self, name: str) -> Phone:
        """Return the phone of a colleague who has used their code."""
        phone = self.owner.add_user(name)
        self.say(phone, self.invite(name))
        return phone

    def run(self, rounds: int = 3) -> None:
        """Let the machines read the chat, exchange mail, take turns and send calls."""
        shop = self.shop
        for _ in range(rounds):
            sync_notifications(self.reader)
            shop.tick(shop.kay, *self.others, shop.host, shop.agent)
            send_approved_calls(shop.agent, lambda connection: self)
            shop.tick(shop.agent)
            while run_turn_in_process(shop.agent, self.function, Peer.from_local, lambda _: self):
                shop.tick(shop.agent)
            shop.tick(shop.host, shop.kay)
            for peer in (shop.host, shop.kay):
                sync_notifications(peer)

    def say(self, phone: Phone, text: str, **options: Any) -> list[ShownMessage]:
        """Write to the bot, and return its new messages to that phone."""
        count = len(phone.messages)
        phone.type(text, **options)
        self.run()
        return phone.messages[count:]

    def list_requests(self) -> list[tuple[str, str]]:
        """Return the requester and the state of each request."""
        rows = self.shop.server("request", "list", "--all", "--json").json
        return sorted((row["from"], row["state"]) for row in rows)


def find_approval(phone: Phone) -> ShownMessage:
    """Return the latest approval that a phone can decide."""
    return [message for message in phone.messages if "Deny" in message.buttons][-1]


@pytest.fixture
def open_office(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., Office]]:
    monkeypatch.setattr("peer.engines.environment.start_user_process", refuse_process)
    with ExitStack() as stack:

        def open(*, is_remote: bool = False, phone: Phone | None = None) -> Office:
            phone = phone or MemoryPhone().install(monkeypatch)
            shop = stack.enter_context(closing(Shop(create_laptop(tmp_path, monkeypatch))))
            office = Office(shop, phone, shop.kay if is_remote else shop.host)
            office.define(DEFINITION)
            for key, value in phone.write_settings(tmp_path).items():
                (shop.laptop if is_remote else shop.server)("config", "set", key, value)
            office.reader.settings = load_settings(office.reader.folder, {})
            office.run(2)
            return office

        yield open
