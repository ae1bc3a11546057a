"""A question to all or to a squad reaches first the agent that fits it best and can take it."""

from __future__ import annotations

import pytest

from peer.agents.runner import lifecycle
from peer.agents.turns.limits import pause_agent, resume_agent
from peer.agents.turns.store import TurnResult
from tests.support.agents.five_agents import FiveAgents
from tests.support.agents.five_agents import five as five  # noqa: PLC0414
from tests.support.agents.office import SANDBOXED

pytestmark = pytest.mark.integration
EXPERTS = {
    "Does anyone know when the backups run?": "ops",
    "Who can tell me what our competitors charge?": "research",
    "Is there a known bug in the Python checkout?": "coder",
    "When does the next newsletter go out?": "writer",
    "Where do we stand on our goals?": "boss",
    "Why does Stripe reject the webhook of the bakery's site?": "research",
    "Which font does the florist want?": "coder",
}


def ask_all(five: FiveAgents, text: str, asker: str = "kay") -> list[str]:
    return [*five.api(asker).ask(text).preferred_peers]


def test_question_goes_to_the_best_role_insight_or_earlier_answer(five: FiveAgents) -> None:
    """ASKED-2, ASSIGN-1."""
    five.api("research").share("Stripe rejects a webhook whose signature is five minutes old.")
    five.api("writer").share("The bakery likes short sentences.")
    five.ask("coder", "Set the florist's font to Lato.")
    five.laptop("squad", "add", "crew", "boss", "writer", "coder", "research", "ops")
    five.sync(2)
    for text in list(EXPERTS)[-2:]:
        assert five.api().send("crew", text, kind="question").to == (EXPERTS[text],)
    assert {text: ask_all(five, text)[0] for text in EXPERTS} == EXPERTS


def test_question_passes_over_an_agent_that_cannot_take_it(five: FiveAgents) -> None:
    """ASKED-2."""
    for name in ("writer", "coder", "ops"):
        five.api(name).share(f"The {name} restores backups of the shop with restic.")
    five.sync()
    texts = (f"How are the shop's backups restored? ({number})" for number in range(9))
    assert ask_all(five, next(texts)) == ["ops"]
    five.stopped.add("server")
    five.sync(6, 120_000)
    pause_agent(five.peers["writer"])
    assert ask_all(five, next(texts)) == ["coder"]
    five.laptop("halt", "coder")
    five.tick("kay")
    assert ask_all(five, next(texts)) in (["boss"], ["research"])
    resume_agent(five.peers["writer"])
    assert ask_all(five, next(texts)) == ["writer"]


def test_question_passes_over_an_agent_that_would_need_an_approval(five: FiveAgents) -> None:
    """ASKED-2."""
    for name in ("boss", "research"):
        five.configure(name, **SANDBOXED)
    five.sync(2)
    assert ask_all(five, "When do the backups run?", "boss") == ["research"]
    five.api("boss").ask("Who renews the domains?", first=["ops"])
    five.sync(3)
    assert five.laptop("approve", "--json").json == []
    five.configure("ops", accept_from=("boss",))
    five.sync(2)
    assert ask_all(five, "Where are the backups kept?", "boss") == ["ops"]


def test_question_passes_over_an_agent_whose_engine_has_an_outage(five: FiveAgents) -> None:
    """ASKED-2."""
    ops = five.peers["ops"]
    five.api().send("ops", "Hello.", kind="question")
    five.tick("ops")
    turn = lifecycle.begin_turn(ops)
    assert turn is not None
    lifecycle.end_turn(ops, turn.id, TurnResult(error="the server is down", is_unavailable=True))
    five.sync()
    assert ask_all(five, "When do the backups run?") not in ([], ["ops"])
    five.sync(step_ms=lifecycle.MIN_OUTAGE_DELAY_MS)
    assert five.take_turn("ops")
    five.sync()
    assert ask_all(five, "Where are the backups kept?") == ["ops"]
