"""Ask the office's agent for refunds, and see which are made or held. The default host is mini."""

from __future__ import annotations

import json
import re
from functools import partial

from peer import Turn
from peer.agents.connections.clients import open_transport, send_approved_calls
from tests.support.agent_machines import Machine
from tests.support.moves import take_turns
from tests.support.standbys import Office


def refund(turn: Turn) -> str:
    """Refund the order that a request or a reminder names, also in a continuation."""
    continued = (cause.message for cause in turn.briefing.causes if cause.message)
    runs = [cause.text for cause in turn.briefing.causes if cause.routine]
    texts = " ".join([*(message.text for message in (*turn.messages, *continued)), *runs])
    for data in dict.fromkeys(re.findall(r'\{"order": "[^"]*"\}', texts)):
        turn.call("shop", "POST", "/refunds", data=data)
    return "Refunded."


def take_over(office: Office, machine: Machine | None = None) -> None:
    """Let a standby take over while only the laptop ticks besides it."""
    machine = machine or office.mini
    office.pass_ticks(4, office.laptop, machine)
    assert office.find_host(machine) == machine.base.name


def ask_refund(office: Office, order: str) -> None:
    """Send the request for an order's refund."""
    office.offset_ms += 1_000
    office.ask(json.dumps({"order": order}))


def list_made(office: Office) -> list[str]:
    """Return the orders that the service has refunded, once for each call."""
    return [request["order"] for request in office.requests]


def serve(office: Office, machine: Machine | None = None) -> list[str]:
    """Let the agent take its turns, and return `list_made`."""
    take_turns(machine or office.mini, refund)
    return list_made(office)


def refund_order(office: Office, order: str, machine: Machine | None = None) -> list[str]:
    """Ask for a refund, and return `serve`."""
    ask_refund(office, order)
    return serve(office, machine)


def list_calls(office: Office, machine: Machine | None = None) -> dict[str, tuple[str, str]]:
    """Return the ID and the notes of each held refund's approval, by its order."""
    rows = office.list_approvals(machine or office.mini, "call")
    return {row["fields"]["order"]: (row["id"], " ".join(row["notes"])) for row in rows}


def list_notes(office: Office) -> list[str]:
    """Return the notes in the owner's inbox, except for the announcement of a takeover."""
    rows = office.laptop("inbox", "--json").json
    notes = [row["text"] for row in rows if row["kind"] == "note"]
    return [text for text in notes if " seems dead, so " not in text]


def send_approved(office: Office, machine: Machine | None = None) -> list[str]:
    """Send the agent's approved calls in this process, and return `list_made`."""
    with (machine or office.mini).open("books") as agent:
        send_approved_calls(agent, partial(open_transport, agent, agent))
    return list_made(office)
