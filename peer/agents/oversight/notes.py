"""Send a lead one note, at most hourly, with its team's new troubles (ASSIGN-7).

Nothing is queued. Each look compares the present troubles with those that the lead has been told,
so one that arises within the hour is sent later, and one that has ended by then is not. For the
same reason, a note is written only when the lead is free to read it. It commits with that record.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from peer.agents.lead.choice import list_leads
from peer.agents.oversight.troubles import Trouble, list_troubles, read_status
from peer.bus.health.liveness import list_confirmed_deaths
from peer.bus.mail.hooks import SenderFields
from peer.bus.mail.send import ItemOptions, compose_item
from peer.home.caller import NOTE_PROGRAM
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import evaluate_policy
from soma_protocol import HOUR_MS
from soma_protocol.messages import Note

MIN_NOTE_INTERVAL_MS = HOUR_MS
MAX_TROUBLES_PER_NOTE = 40  # The rest follows in the next one.
_COPY_WAIT_MS = 5 * 60_000
_HEADING = "You are the lead, and your team has new trouble. Your owner sees it too."
_ADVICE = """\
If work should not wait, first cancel your request, which also cancels those that come after it; \
you need not wait for a confirmation. Then send those steps again to teammates that can work, each \
with `after` for the steps that it needs. \
Your original request continues with the new answers. You cannot cancel the requests of others."""


def send_note(host: LocalPeer) -> int:
    """Queue the note that is due, if the lead is on this machine.

    Returns:
        The wall-clock time at which to look again even if nothing changes, or 0.
    """
    lead = next(iter(list_leads(host)), "")
    if not lead or get_authorization(host).get_host(lead) != host.name:
        return 0
    now_ms = host.clock.wall_ms()
    status = read_status(host, lead)
    if status is None or status.state == "busy":
        return now_ms
    stored = json.loads(host.home.state.get(state_keys.LEAD_NOTE) or "{}")
    # After the clock was set back, the hour starts again.
    sent_ms = min(stored.get("sent_at", 0), now_ms)
    troubles = list_troubles(host, lead)
    reported_keys = {each.key for each in troubles} & {*stored.get("told", ())}
    news = [each for each in troubles if each.key not in reported_keys or stored["lead"] != lead]
    awaited_ms = min(stored.get("awaited_at") or now_ms, now_ms)
    awaits_copy = any(each.lacks_ids for each in news)
    due_ms = max(sent_ms + MIN_NOTE_INTERVAL_MS, awaited_ms + _COPY_WAIT_MS if awaits_copy else 0)
    reported_keys -= {each.key for each in news}
    address = host.full_address(lead)
    is_allowed = evaluate_policy(host, Note.kind, address).verdict == "allowed"
    with host.home.transaction():
        if news and due_ms <= now_ms and status.state == "idle" and is_allowed:
            _queue_note(host, address, news[:MAX_TROUBLES_PER_NOTE])
            reported_keys |= {each.key for each in news[:MAX_TROUBLES_PER_NOTE]}
            sent_ms, awaits_copy = now_ms, False
        record = {"lead": lead, "told": sorted(reported_keys), "sent_at": sent_ms}
        record |= {"awaited_at": awaited_ms if awaits_copy else 0}
        host.home.state.put(state_keys.LEAD_NOTE, json.dumps(record))
    is_catching_up = host.home.problems.get_subjects("dead_peer") - list_confirmed_deaths(host)
    if is_catching_up or (awaits_copy and now_ms < awaited_ms + _COPY_WAIT_MS):
        return now_ms
    return sent_ms + MIN_NOTE_INTERVAL_MS if now_ms < sent_ms + MIN_NOTE_INTERVAL_MS else 0


def _queue_note(host: LocalPeer, address: str, troubles: Sequence[Trouble]) -> None:
    lines = dict.fromkeys(f"- {each.text}" for each in troubles)
    note = Note(text="\n".join([_HEADING, *lines, _ADVICE]))
    options = ItemOptions(priority=1, sender=SenderFields(agent=NOTE_PROGRAM))
    host.home.sent.add([compose_item(host, note, options)], address, host.clock.wall_ms())
