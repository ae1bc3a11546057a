"""Describe the outcome of the dashboard's forms that send an item."""

from __future__ import annotations

from peer.bus.mail.send import Sent


def describe_sent(subject: str, sent: Sent) -> str:
    """Return a sentence that says whether an item has left the home."""
    if sent.state == "held":
        return f"{subject} waits for a steward's approval."
    if sent.state == "queued":
        return f"{subject} is queued; every tick retries the delivery."
    return f"{subject} was {'published' if sent.to == ('all',) else 'sent'}."
