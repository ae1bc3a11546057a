"""Handlers for the dashboard's forms that publish, change and retract insights.

A rejected action raises an error, which the dashboard shows.
"""

from __future__ import annotations

from peer.bus.mail.cancel import cancel_message
from peer.bus.mail.send import Sent
from peer.home.validation import blame_field
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.models import (
    Form,
    FormResult,
    choose_next_path,
    require_form_text,
)
from peer.knowledge.insights.curation import editing


def edit_insight(peer: Peer, form: Form, id: str) -> FormResult:
    """Handle the form that publishes another wording of insight `id`."""
    with blame_field("text"):
        return _show_version(id, editing.edit_insight(peer.local, id, require_form_text(form)))


def make_standing(peer: Peer, form: Form, id: str) -> FormResult:
    """Handle the form that republishes insight `id` as the user's pinned convention."""
    return _show_version(id, editing.make_standing(peer.local, id))


def _show_version(original_id: str, sent: Sent) -> FormResult:
    shown_id = original_id if sent.state == "held" else sent.ids[0]
    return FormResult(f"/knowledge/{shown_id}", _describe_sent("Your version", sent), "")


def retract_insight(peer: Peer, form: Form, id: str) -> FormResult:
    """Handle the form that retracts insight `id` together with its earlier versions."""
    outcomes = editing.retract_versions(peer.local, id, form.get("text", "").strip())
    command = f"peer knowledge retract {id[:8]}" if len(outcomes) == 1 else ""
    if isinstance(last := outcomes[-1], Sent):
        return FormResult(f"/knowledge/{id}", _describe_sent("Your retraction", last), command)
    return FormResult("/knowledge", "The insight was cancelled before it was published.", command)


def cancel_publication(peer: Peer, form: Form, id: str) -> FormResult:
    """Handle the form that cancels a held insight, rating or retraction."""
    cancel_message(peer.home, id, peer.local.clock.wall_ms())
    next_path = choose_next_path(form.get("next", ""), "/knowledge")
    return FormResult(next_path, "It was cancelled before it was published.", "")


def _describe_sent(subject: str, sent: Sent) -> str:
    """Return a sentence that says whether an item has left the home."""
    if sent.state == "held":
        return f"{subject} waits for a steward's approval."
    if sent.state == "queued":
        return f"{subject} is queued; every tick retries the delivery."
    return f"{subject} was {'published' if sent.to == ('all',) else 'sent'}."
