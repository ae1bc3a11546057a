"""A shop's clerk. It takes no precaution against paying twice, because the journal does that."""

import json
import re
from pathlib import Path

from peer import Turn

NOTES = Path("NOTES.md")


def turn(turn: Turn) -> str:
    """Report the orders, refund one, share a lesson, or else answer from the notes."""
    if any(cause.routine for cause in turn.briefing.causes):
        orders = json.loads(turn.call("shop", "GET", "/orders"))
        total = sum(order["euros"] for order in orders)
        complaints = [f"Order {row['id']}: {row['issue']}." for row in orders if "issue" in row]
        return " ".join([f"{len(orders)} orders, {total} euros.", *complaints])

    request = (turn.open_questions or turn.messages)[0].text
    if match := re.match(r"Refund order (\d+)", request):
        refund = json.loads(turn.call("shop", "POST", "/refunds", data={"order": int(match[1])}))
        order = json.loads(turn.call("shop", "GET", f"/orders/{match[1]}"))
        note = f"Refunded {order['euros']} euros, receipt {refund['receipt']}: {order['issue']}."
        NOTES.write_text(note, encoding="utf-8")
        return note
    if match := re.match(r"Lesson: (.*)", request):
        turn.share(match[1])
        return "Shared."
    return NOTES.read_text(encoding="utf-8") if NOTES.exists() else "I do not know."
