"""A flat's host. It takes no precaution against paying twice, because the journal does that."""

import json
import re
from datetime import timedelta
from pathlib import Path

from peer import Turn

NOTES = Path("NOTES.md")


def turn(turn: Turn) -> str:
    """Answer a guest, refund a booking, share a lesson, or else answer from the notes."""
    # After the owner's decision the script runs again, and the mail is then among its causes.
    for message in [*turn.messages, *(cause.message for cause in turn.briefing.causes)]:
        if message and message.mail:
            reply = {"id": message.mail.id, "text": "Yes, it is free. Check-in is at two."}
            turn.call("mail", "reply", data=reply)
            turn.add_routine("Ask for the deposit.", at=timedelta(days=3))
            return "NO_REPLY"

    request = (turn.open_questions or turn.messages)[0].text
    if match := re.match(r"Refund (\d+) euros for booking (\d+)", request):
        euros, booking = map(int, match.groups())
        refund = turn.call(
            "payments", "POST", "/refunds", data={"booking": booking, "euros": euros}
        )
        reason = json.loads(turn.call("payments", "GET", f"/bookings/{booking}"))["issue"]
        note = f"Refunded {euros} euros, receipt {json.loads(refund)['receipt']}: {reason}."
        NOTES.write_text(note, encoding="utf-8")
        return note
    if match := re.match(r"Lesson: (.*)", request):
        turn.share(match[1])
        return "Shared."
    return NOTES.read_text(encoding="utf-8") if NOTES.exists() else "I do not know."
