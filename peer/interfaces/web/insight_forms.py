"""Handlers for the dashboard's forms that publish, change and retract insights.

A rejected action raises an error, which the dashboard shows.
"""

from __future__ import annotations

from peer.bus.mail.send import Sent
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.actions import describe_sent
from peer.interfaces.web.models import (
    Form,
    FormHandler,
    FormResult,
    require_form_text,
)
from peer.knowledge.insights.curation import editing


def edit_insight(peer: Peer, form: Form, id: str) -> FormResult:
    """Handle the form that publishes another wording of insight `id`."""
    return _show_version(id, editing.edit_insight(peer.local, id, require_form_text(form)))


def make_standing(peer: Peer, form: Form, id: str) -> FormResult:
    """Handle the form that republishes insight `id` as the user's pinned convention."""
    return _show_version(id, editing.make_standing(peer.local, id))


def _show_version(original_id: str, sent: Sent) -> FormResult:
    shown_id = original_id if sent.state == "held" else sent.ids[0]
    return FormResult(f"/knowledge/{shown_id}", describe_sent("Your version", sent), "")


def retract_insight(peer: Peer, form: Form, id: str) -> FormResult:
    """Handle the form that retracts insight `id` together with its earlier versions."""
    outcomes = editing.retract_versions(peer.local, id, form.get("text", "").strip())
    command = f"peer knowledge retract {id[:8]}" if len(outcomes) == 1 else ""
    if isinstance(last := outcomes[-1], Sent):
        return FormResult(f"/knowledge/{id}", describe_sent("Your retraction", last), command)
    return FormResult("/knowledge", "The insight was cancelled before it was published.", command)


FORM_ROUTES: dict[str, FormHandler] = {
    "/knowledge/{id}/edit": edit_insight,
    "/knowledge/{id}/retract": retract_insight,
    "/knowledge/{id}/standing": make_standing,
}
