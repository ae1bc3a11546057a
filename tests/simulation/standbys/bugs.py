"""Planted bugs in takeovers, each with the invariant that catches it and a seed that does so."""

from __future__ import annotations

from typing import NamedTuple

from tests.simulation.bugs import Bug, Edit


class Catch(NamedTuple):
    """A bug, and the run that is expected to show it."""

    bug: Bug
    invariant: str
    seed: int


def _make_bug(name: str, description: str, target: str, old: str, new: str) -> Bug:
    return Bug(name, description, (Edit(target, old, new),))


CATCHES = (
    Catch(
        _make_bug(
            "rivals-ignored",
            "Lets rules cover calls although the old host may still run the agent.",
            "peer.agents.turns.rivals:list_rivals",
            '(home.state.get(state_keys.RIVAL_HOSTS) or "").split()',
            "[]",
        ),
        "doubled call",
        7,
    ),
    Catch(
        _make_bug(
            "not-resent-after-takeover",
            "Drops the pages for an agent's earlier key without queueing their messages again.",
            "peer.bus.delivery.resend:resend_unhandled",
            "store.requeue_unhandled(address)",
            "pass",
        ),
        "lost message",
        7,
    ),
    Catch(
        _make_bug(
            "reminders-left-behind",
            "Ignores the reminders that the old host has set while it was cut off.",
            "peer.agents.routines.inheritance:inherit_reminders",
            "reminders[:MAX_REMINDERS]",
            "()",
        ),
        "lost call",
        5,
    ),
    Catch(
        _make_bug(
            "takeover-while-stopped",
            "Takes over an agent that is halted or paused.",
            "peer.agents.standby.review:_is_needed",
            "evidence.is_stopped(host, member, copy)",
            "False",
        ),
        "takeover while stopped",
        1,
    ),
    Catch(
        _make_bug(
            "takeover-without-witness",
            "Never asks the owner about a silent host.",
            "peer.agents.standby.review:_explain_question",
            "if silence is None:",
            "if True:",
        ),
        "blind takeover",
        6,
    ),
)
