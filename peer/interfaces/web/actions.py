"""Handlers for the dashboard's forms that are not derived from an operation.

A rejected action raises an error, which the dashboard shows. A steward enters the passphrase for
every signature; see `peer.interfaces.web.stewards`.
"""

from __future__ import annotations

from peer.bus.mail.send import Sent
from peer.interfaces.api.peer import Peer
from peer.interfaces.web import stewards
from peer.interfaces.web.models import (
    Form,
    FormHandler,
    FormResult,
    choose_next_path,
    require_form_text,
)
from peer.knowledge.insights.curation import editing
from peer.trust.approvals.decisions import decide, find_approval
from peer.trust.approvals.kinds import ID_CHARS, REMOTE_KIND
from soma_protocol.errors import NotFoundError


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


def decide_approval(peer: Peer, form: Form, id: str, decision: str) -> FormResult:
    """Handle the form with which the user or a steward gives or denies an approval.

    Args:
        peer: The local peer.
        form: The submitted fields, with a steward's passphrase and an optional reason.
        id: The approval's id. It is a hash, so the decision covers exactly the content shown.
        decision: "approve" or "deny".
    """
    if decision not in ("approve", "deny"):
        raise NotFoundError(f"unknown decision {decision!r}; use approve or deny")
    next_path = choose_next_path(form.get("next", ""), "/")
    if len(id) == ID_CHARS:  # A steward's approval has the longer ID of its item.
        approve = decision == "approve"
        request = find_approval(peer.local, id)
        always = approve and bool(form.get("always"))
        reason = form.get("text", "")
        decided = decide(peer.local, request, approve=approve, reason=reason, always=always)
        command = f"peer approve {id}" if approve else f"peer approve {id} --deny"
        outcome = f"The approval is {decided.state}."
        if decided.kind == REMOTE_KIND:
            outcome = f"Your decision is sent, and takes effect when {decided.sender} receives it."
        return FormResult(next_path, outcome, command + (" --always" if always else ""))
    options = [f"--reason={form['text']}"] if form.get("text") else []
    words = ["steward", decision, *options, "--", id]
    output = stewards.run_as_steward(peer, words, form.get("passphrase", ""))
    return FormResult(next_path, f"{output}.", f"peer steward {decision} {id[:8]}")


def describe_sent(subject: str, sent: Sent) -> str:
    """Return a sentence that says whether an item has left the home."""
    if sent.state == "held":
        return f"{subject} waits for a steward's approval."
    if sent.state == "queued":
        return f"{subject} is queued; every tick retries the delivery."
    return f"{subject} was {'published' if sent.to == ('all',) else 'sent'}."


FORM_ROUTES: dict[str, FormHandler] = {
    "/knowledge/{id}/edit": edit_insight,
    "/knowledge/{id}/retract": retract_insight,
    "/knowledge/{id}/standing": make_standing,
    "/approvals/{id}/{decision}": decide_approval,
}
