"""Handlers for the dashboard's forms. Most do the same as one `peer` command.

A rejected action raises an error, which the dashboard shows. A steward enters the passphrase for
every signature; see `peer.interfaces.web.stewards`.
"""

from __future__ import annotations

from contextlib import suppress

from peer.interfaces.api.peer import Peer
from peer.interfaces.web import stewards
from peer.interfaces.web.models import Form, FormHandler, FormResult, require_form_text
from peer.kernel.mail.send import Sent
from peer.knowledge.insights.curation import editing
from peer.service.ticks.agents import tick_unattended_agents
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import NotFoundError, ShareError


def send_message(peer: Peer, form: Form) -> FormResult:
    """Handle the form that sends a new message, like `peer send`. An agent gets a question."""
    to = form.get("to", "")
    is_to_agent = get_authorization(peer.local).get_host(to)
    sent = peer.send(to, require_form_text(form), kind="question" if is_to_agent else "note")
    command = f"peer send {to} TEXT" + (" --kind question" if is_to_agent else "")
    message = describe_sent(f"Your message to {to}", sent) + _prompt_agent(peer, sent)
    return FormResult(f"/messages/{sent.ids[0]}", message, command)


def reply_to_message(peer: Peer, form: Form, id: str) -> FormResult:
    """Handle the form that replies to message `id`, like `peer message reply`."""
    to = peer.message(id).sender
    sent = peer.reply(id, require_form_text(form))
    return FormResult(
        _get_return_path(form, f"/messages/{id}"),
        describe_sent(f"Your reply to {to}", sent) + _prompt_agent(peer, sent),
        f"peer message reply {id[:8]} TEXT",
    )


def _prompt_agent(peer: Peer, sent: Sent) -> str:
    """Start a local recipient's turn at once, and return a sentence about any obstacle, or ""."""
    if not any(map(get_authorization(peer.local).get_host, sent.to)):
        return ""
    with suppress(ShareError):  # The message is queued then.
        tick_unattended_agents(peer.local)
    return "".join(f" {entry.describe()}." for entry in peer.explain_wakes(sent))


def mark_message_read(peer: Peer, form: Form, id: str) -> FormResult:
    """Handle the form that marks message `id` as read without a reply, like `peer message show`."""
    peer.read(id)
    return FormResult(_get_return_path(form, "/"), "Marked as read.", f"peer message show {id[:8]}")


def review_insight(peer: Peer, form: Form, id: str, action: str) -> FormResult:
    """Handle the form that endorses or disputes an insight.

    Args:
        peer: The local peer.
        form: The submitted fields. `text` is the reason for a dispute.
        id: The insight's id.
        action: "endorse" or "dispute".
    """
    if action == "endorse":
        message = describe_sent("Your endorsement", peer.endorse(id))
    elif action == "dispute":
        message = describe_sent("Your dispute", peer.dispute(id, require_form_text(form)))
    else:
        raise NotFoundError(f"unknown action {action!r}; use endorse or dispute")
    reason_option = " --reason TEXT" if action == "dispute" else ""
    return FormResult(
        f"/knowledge/{id}", message, f"peer knowledge {action} {id[:8]}{reason_option}"
    )


def edit_insight(peer: Peer, form: Form, id: str) -> FormResult:
    """Handle the form that publishes another wording of insight `id`."""
    return _show_version(id, editing.edit_insight(peer.local, id, require_form_text(form)))


def make_standing(peer: Peer, form: Form, id: str) -> FormResult:
    """Handle the form that republishes insight `id` as the user's standing rule."""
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
    return FormResult("/knowledge", "The insight was cancelled before its publication.", command)


def decide_approval(peer: Peer, form: Form, id: str, decision: str) -> FormResult:
    """Handle the form with which a steward approves or denies a request.

    Args:
        peer: The steward's mailbox.
        form: The submitted fields, with the passphrase and an optional reason.
        id: The request's id. It is a hash, so the decision covers exactly the content shown.
        decision: "approve" or "deny".
    """
    if decision not in ("approve", "deny"):
        raise NotFoundError(f"unknown decision {decision!r}; use approve or deny")
    output = _run_signed(peer, form, f"steward {decision}", id)
    return FormResult("/", f"{output}.", f"peer steward {decision} {id[:8]}")


def control_peer(peer: Peer, form: Form, name: str, action: str) -> FormResult:
    """Handle the form that halts, resumes or mutes another peer.

    Args:
        peer: The local peer.
        form: The submitted fields, with the steward's passphrase for a halt or resume.
        name: The target peer.
        action: "halt", "resume" or "mute".
    """
    if action == "mute":
        _, has_changed = peer.mute(name)
        return FormResult(
            "/network",
            f"{name} is muted" if has_changed else f"{name} was already muted",
            f"peer knowledge mute {name}",
        )
    if action not in ("halt", "resume"):
        raise NotFoundError(f"unknown action {action!r}; use halt, resume or mute")
    # A bridge may have the same name as a cluster.
    output = _run_signed(peer, form, action, peer.local.full_address(name))
    return FormResult("/network", output.partition("\n")[0], f"peer {action} {name}")


def describe_sent(subject: str, sent: Sent) -> str:
    """Return a sentence that says whether an item has left the home."""
    if sent.state == "held":
        return f"{subject} waits for a steward's approval."
    if sent.state == "queued":
        return f"{subject} is queued; every tick retries the delivery."
    return f"{subject} was {'published' if sent.to == ('all',) else 'sent'}."


def _run_signed(peer: Peer, form: Form, command: str, target: str) -> str:
    return stewards.run_steward_command(
        peer, command, target, form.get("passphrase", ""), form.get("text", "")
    )


def _get_return_path(form: Form, default: str) -> str:
    """Return the opening page's path if the form was submitted there, otherwise `default`."""
    return "/" if form.get("back") == "/" else default


FORM_ROUTES: dict[str, FormHandler] = {
    "/messages": send_message,
    "/messages/{id}/reply": reply_to_message,
    "/messages/{id}/read": mark_message_read,
    "/knowledge/{id}/edit": edit_insight,
    "/knowledge/{id}/retract": retract_insight,
    "/knowledge/{id}/standing": make_standing,
    "/knowledge/{id}/{action}": review_insight,
    "/approvals/{id}/{decision}": decide_approval,
    "/peers/{name}/{action}": control_peer,
}
