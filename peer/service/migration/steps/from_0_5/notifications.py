"""Convert the record of the notifications that each target has received."""

from __future__ import annotations

import json

from peer.service.migration.steps.stored_peer import Json, StoredPeer

_BACKLOG_MS = 7 * 24 * 3_600_000
_SELECT_MAIL = """
    SELECT item.row_id, id, is_local, item.audience, stored_at, read_at, acknowledged_at FROM item
    LEFT JOIN outgoing_page ON is_local AND outgoing_page.epoch = item.epoch
        AND outgoing_page.audience = item.audience AND outgoing_page.seq = item.seq
    WHERE kind IN ('note', 'question', 'answer', 'alert', 'announcement', 'escalation', 'request')
        OR (item.audience <> 'all' AND kind IN ('insight', 'research'))
"""


def convert_notifications(host: StoredPeer) -> None:
    """Count all mail as sent to each target, unless version 0.5 still owed it."""
    for target, sent_keys in host.list_states("notifications_sent:").items():
        keys = json.loads(sent_keys)
        backoff = json.loads(host.get_state(f"notification_backoff:{target}", "[]"))
        is_failing = any(backoff[2:3])  # Its third value is the last error.
        scanned_row_id = 0 if is_failing else host.get_state("notification_cursor", 0)
        progress = {
            "since_ms": host.system.now_ms - _BACKLOG_MS,
            "sent": dict.fromkeys(keys, 0) | _list_sent_mail(host, " ".join(keys), scanned_row_id),
            "has_worked": not is_failing,
        }
        host.put_state(f"notification_progress:{target}", json.dumps(progress))
    host.delete_states("notifications_sent:*", "notification_backoff:*", "notification_stamp")
    if host.settings.get("telegram", {}).get("chat"):
        host.notes.append(
            "Plain text in Telegram goes to your last agent; start a task with /do TEXT. "
            "The chat can also approve an agent's calls and proposals."
        )
    if host.settings.get("notify", {}).get("urls"):
        host.notes.append("The targets in notify.urls get the whole text of agents' messages.")


def _list_sent_mail(host: StoredPeer, sent_keys: str, scanned_row_id: int) -> Json:
    """Return the time of each message that needs no notification, by id."""
    mail = host.select(_SELECT_MAIL)
    known_ids = {message["id"] for message in mail}
    settled = [
        message
        for message in mail
        if message["is_local"]
        or message["read_at"]
        or message["row_id"] <= scanned_row_id
        or message["id"][:8] in sent_keys
    ]
    # An agent's mail to the owner's other machines has been notified there once it has arrived.
    settled += [
        message
        for agent in host.agents
        for message in agent.select(_SELECT_MAIL)
        if message["is_local"] and message["acknowledged_at"]
        if message["id"] not in known_ids and message["audience"] not in ("all", host.address)
    ]
    return {message["id"]: message["stored_at"] for message in settled}
