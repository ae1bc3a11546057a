"""An agent in memory whose turns a test begins and ends by hand, to examine single decisions."""

from __future__ import annotations

import os
from typing import Any

from peer.agents.connections.actions import attach_journal
from peer.agents.definition.config import AgentConfig, save_agent_config
from peer.agents.runner import lifecycle
from peer.agents.turns.store import Cause, TurnRecord, TurnResult
from peer.bus.mail.send import send_items
from peer.home.caller import TURN_PROGRAM, UNREGISTERED, Caller
from peer.home.local_peer import LocalPeer
from soma_protocol.governance.documents import OWNER_ROLE
from soma_protocol.messages import Body, Note, Question
from soma_protocol.records import replace
from tests.support import homes
from tests.support.harness.templates import reuse_network
from tests.support.network import Network

SANDBOXED: dict[str, Any] = {"function": "", "engines": ("ollama:m",)}


def configure_agent(agent: LocalPeer, **options: Any) -> None:
    """Replace an agent's options. By default it is a function, which has no sandbox."""
    defaults: dict[str, Any] = {"directory": os.path.dirname(__file__), "function": "agent.py:turn"}
    with agent.home.transaction():
        save_agent_config(agent.home, AgentConfig(**(defaults | options)))


@reuse_network
def _build_network() -> Network:
    network = Network(("kay", "desk", "clerk", "reader", "ben", "eve"))
    network.roles = {
        "kay": (OWNER_ROLE, "squad/kay", "squad/dev"),
        "desk": ("squad/kay",),
        "clerk": ("agent/kay",),
        "reader": ("agent/kay",),
        "ben": ("squad/dev",),
    }
    network.sign_roster(network.members())
    configure_agent(network.peers["clerk"])
    configure_agent(network.peers["reader"], **SANDBOXED)
    network.run_rounds(2, hours=0)
    return network


class Office:
    """The `agent` clerk and its peers.

    Its owner has the machines kay and desk, and the sandboxed agent reader. The teammate ben and
    the guest eve are people.
    """

    def __init__(self) -> None:
        self.network = _build_network()
        self.clock = self.network.clock
        self.agent = self.network.peers["clerk"]
        attach_journal(self.agent)

    @property
    def caller(self) -> LocalPeer:
        """The agent as the tools of its turns use it."""
        return replace(self.agent, caller=Caller(UNREGISTERED, program=TURN_PROGRAM))

    def tick(self, step_ms: int = 0) -> None:
        """Advance the clock, and tick the agent."""
        self.clock.advance(step_ms)
        self.network.tick("clerk")

    def receive(self, author: str, content: str | Body, to: str = "clerk", **options: Any) -> str:
        """Let the agent receive a note or another item, and return its id."""
        if "re" in options:
            options.setdefault("thread", options["re"])
        [item_id] = self.network.send(author, to, content, **options).ids
        self.tick()
        return item_id

    def send(self, to: str, content: str | Body, **options: Any) -> str:
        """Send a note or another item from the running turn, and return its id."""
        body = Note(text=content) if isinstance(content, str) else content
        return send_items(self.caller, [to], [body], **options).ids[0]

    def begin_turn(self) -> TurnRecord:
        """Begin the turn that is due."""
        turn = lifecycle.begin_turn(self.agent)
        assert turn is not None, "no turn is due"
        return turn

    def end_turn(self, **result: Any) -> None:
        """End the running turn with the fields of a `TurnResult`."""
        lifecycle.end_turn(self.agent, homes.list_turns(self.agent)[-1].id, TurnResult(**result))

    def serve(self, content: str | Body = "Work.") -> str:
        """Begin a turn for a new message of the owner, and return the message's id."""
        request_id = self.receive("kay", content)
        self.begin_turn()
        return request_id

    def await_answer(self, to: str = "ben") -> tuple[str, str]:
        """Let a turn ask a question and end. Return the ids of its request and of the question."""
        request_id = self.serve()
        question_id = self.send(to, Question(text="Price?"))
        self.end_turn()
        return request_id, question_id

    def get_cause(self, subject: str, kind: str = "message") -> Cause:
        """Return a cause that must exist."""
        cause = homes.find_cause(self.agent, kind, subject)
        assert cause is not None
        return cause

    def get_state(self, subject: str, kind: str = "message") -> str | None:
        """Return a cause's state, or None if there is no such cause."""
        cause = homes.find_cause(self.agent, kind, subject)
        return cause.state if cause else None

    def change_cause(self, subject: str, kind: str = "message", **fields: Any) -> None:
        """Set fields of a cause that would take many turns to reach."""
        homes.save_cause(self.agent, self.get_cause(subject, kind)._replace(**fields))

    def list_mail(self, name: str) -> list[str]:
        """Tick the agent and a peer, and return the kinds of the messages that the peer has."""
        self.tick()
        self.network.tick(name)
        return [message.kind for message in self.network.messages(name)]
