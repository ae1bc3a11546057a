"""A service in memory behind the connections of the agent in `office`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from peer import Call
from peer.agents.connections.approvals import decide_call
from peer.agents.connections.calls import Attempt, ConnectionClient
from peer.agents.connections.clients import open_client
from peer.agents.connections.results import CallResult, require_connection
from peer.agents.connections.store import StoredCall
from peer.agents.connections.transport import Reply, ToolListing
from peer.agents.definition.config import Connection
from soma_protocol.messages import Question
from soma_protocol.records import replace
from tests.support import homes
from tests.support.agents.office import Office, configure_agent

SHOP = Connection(name="shop", url="https://shop.test", allow=("POST /refunds*", "PUT /refunds"))
BANK = replace(SHOP, name="bank")
MAIL = Connection(name="mail", mcp_command=("mail",), allow=("*",))
MAILBOX = Connection(
    name="post", imap="imaps://mail.test", smtp="smtps://mail.test", address="a@mail.test"
)
REFUND = Call("shop", "POST", "/refunds", "order=1042")
HELD = Call("shop", "POST", "/payouts", "euros=5")
READ = Call("shop", "GET", "/orders")
GITHUB_TOKEN = "ghp_" + "Zq7Xw3" * 6


class Till:
    """The service behind every connection, and the running turn that calls it.

    Attributes:
        outcomes: The replies or errors of the next calls. Later ones succeed.
        on_connect: Runs whenever a connection is checked.
    """

    def __init__(self, office: Office) -> None:
        self.office = office
        self.agent = office.agent
        self.sent: list[Call] = []
        self.keys: list[str] = []
        self.outcomes: list[Reply | BaseException] = []
        self.listing = ToolListing()
        self.on_connect: Callable[[], object] = lambda: None
        self.opened = self.closed = 0
        self.define(SHOP, BANK, MAIL)
        self.request_id = office.serve(Question(text="Refund?"))
        self.attempt = Attempt(1)

    def define(self, *connections: Connection) -> None:
        configure_agent(self.agent, connections=connections)

    def open(self, connection: Connection) -> Till:
        self.opened += 1
        return self

    def connect(self) -> ToolListing:
        self.on_connect()
        return self.listing

    def send(self, call: Call, idempotency_key: str) -> Reply:
        self.sent.append(call)
        self.keys.append(idempotency_key)
        outcome = self.outcomes.pop(0) if self.outcomes else Reply(f"#{len(self.sent)}", status=200)
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome

    def close(self) -> None:
        self.closed += 1

    def open_client(self, name: str = "shop") -> ConnectionClient:
        return open_client(self.agent, require_connection(self.agent, name), self.open)

    def call(self, call: Call = REFUND) -> CallResult:
        result = self.open_client(call.connection).make_call(call, self.attempt)
        self.attempt.matched_ids.add(result.id)
        return result

    def begin_next_turn(self) -> None:
        self.office.tick(10_000)
        self.attempt = Attempt(self.office.begin_turn().id)

    def repeat_turn(self) -> None:
        self.office.end_turn(error="crash")
        self.begin_next_turn()

    @property
    def stored(self) -> StoredCall:
        """The first changing call."""
        return homes.list_calls(self.agent)[0]

    def change(self, **fields: Any) -> StoredCall:
        homes.save_call(self.agent, self.stored._replace(**fields))
        return self.stored

    def approve_held_call(self) -> None:
        self.call(HELD)
        self.office.end_turn(is_suspended=True)
        decide_call(self.agent, self.stored, approve=True)

    def count_notices(self) -> int:
        return self.office.list_mail("kay").count("note")
