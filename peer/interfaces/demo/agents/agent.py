"""The scripts that play the demo's models. An agent's facts are the lines of its NOTES.md."""

import json
import re
from pathlib import Path

from peer import Turn


def read_facts() -> list[str]:
    """Return the facts of the agent in whose directory the script runs."""
    return Path("NOTES.md").read_text(encoding="utf-8").splitlines()


def ask_team(turn: Turn) -> str:
    """Pass a question on to all other agents. A later turn continues with their answers."""
    if turn.open_questions:
        return "\n".join(sorted(f"{answer.sender}: {answer.text}" for answer in turn.messages))
    for teammate in turn.briefing.team:
        if teammate.is_agent:
            turn.ask(teammate.name, turn.messages[0].text)
    return "NO_REPLY"


def answer(turn: Turn) -> str:
    """Answer with the agent's facts."""
    return " ".join(read_facts())


def publish(turn: Turn) -> str:
    """Share each fact as an insight, and answer with them."""
    for fact in read_facts():
        turn.share(fact)
    return answer(turn)


def check_prices(turn: Turn) -> str:
    """Rate each insight about a price against the agent's own facts, if a message asks."""
    if turn.messages[0].kind == "question":
        return read_facts()[0]
    for hit in turn.search("costs euros"):
        if hit.kind == "insight":
            is_right = hit.text in read_facts()
            turn.rate(hit.id, "helped" if is_right else "wrong", "I checked the price list.")
    return "NO_REPLY"


def refund(turn: Turn) -> str:
    """Make a refund when asked to. After the approval, the turn runs again and gets the reply."""
    request = (turn.open_questions or turn.messages)[0].text
    if match := re.match(r"Refund (\d+) euros", request):
        reply = turn.call("bank", "POST", "/refunds", data={"euros": int(match[1])})
        return f"Refunded, with the receipt {json.loads(reply)['receipt']}."
    return answer(turn)
