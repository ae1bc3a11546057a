"""What the forms of the pages do: each as the command that it names.

Rules: a form says what was decided; whatever is refused is an error in words. Who signs as a
steward types the passphrase each time (`stewards`).
"""

from __future__ import annotations

from peer.api.peer import Peer
from peer.web import stewards, tasks
from peer.web.models import Form, FormHandler, FormResult, require_form_text
from soma_protocol.errors import NotFoundError


def send_message(peer: Peer, form: Form) -> FormResult:
    """`peer send`."""
    to = form.get("to", "")
    encrypt = "encrypt" in form
    sent = peer.send(to, require_form_text(form), encrypt=encrypt)
    command = f"peer send {to} TEXT{' --encrypt' * encrypt}"
    return FormResult(f"/messages/{sent.ids[0]}", f"Your message to {to} is on its way.", command)


def reply_to_message(peer: Peer, form: Form, id: str) -> FormResult:
    """`peer reply`."""
    to = peer.message(id).sender
    peer.reply(id, require_form_text(form))
    return FormResult(
        _get_return_path(form, f"/messages/{id}"),
        f"Your answer to {to} is on its way.",
        f"peer reply {id[:8]} TEXT",
    )


def mark_message_read(peer: Peer, form: Form, id: str) -> FormResult:
    """`peer read`: a question that needs no answer."""
    peer.read(id)
    return FormResult(_get_return_path(form, "/"), "It waits no more.", f"peer read {id[:8]}")


def review_claim(peer: Peer, form: Form, id: str, what: str) -> FormResult:
    """`peer knowledge endorse`, and `dispute`."""
    if what == "endorse":
        peer.endorse(id)
        said = "Everybody will see that you stand behind it."
    elif what == "dispute":
        peer.dispute(id, require_form_text(form))
        said = "Everybody will see that you dispute it, and why."
    else:
        raise NotFoundError(f"nobody can {what} a claim")
    why = " --because TEXT" if what == "dispute" else ""
    return FormResult(f"/knowledge/{id}", said, f"peer knowledge {what} {id[:8]}{why}")


def cast_vote(peer: Peer, form: Form, id: str, what: str) -> FormResult:
    """`peer vote cast`."""
    if what not in ("yes", "no"):
        raise NotFoundError(f"a vote is yes or no, not {what}")
    peer.vote(id, what == "yes")
    return FormResult("/", f"You voted {what}.", f"peer vote cast {id[:8]} {what}")


def decide_approval(peer: Peer, form: Form, id: str, what: str) -> FormResult:
    """`peer approve`, and `deny`: of exactly what the id, which is a hash, stands for."""
    if what not in ("approve", "deny"):
        raise NotFoundError(f"a request is approved or denied, not {what}")
    said = _run_signed(peer, form, what, id)
    return FormResult("/", f"{said}.", f"peer {what} {id[:8]}")


def control_peer(peer: Peer, form: Form, name: str, what: str) -> FormResult:
    """`peer halt`, `resume`, and `mute`."""
    if what == "mute":
        _, fresh = peer.mute(name)
        return FormResult(
            "/network", f"{name} is muted" if fresh else "It was so already", f"peer mute {name}"
        )
    if what not in ("halt", "resume"):
        raise NotFoundError(f"nobody can {what} a peer")
    said = _run_signed(peer, form, what, name)
    return FormResult("/network", said.partition("\n")[0], f"peer {what} {name}")


def _run_signed(peer: Peer, form: Form, command: str, target: str) -> str:
    return stewards.run_steward_command(
        peer, command, target, form.get("passphrase", ""), form.get("text", "")
    )


def _get_return_path(form: Form, default: str) -> str:
    """Back to where the form stood, if that is the first page."""
    return "/" if form.get("back") == "/" else default


FORM_ROUTES: tuple[tuple[str, FormHandler], ...] = (
    ("/messages", send_message),
    ("/messages/{id}/reply", reply_to_message),
    ("/messages/{id}/read", mark_message_read),
    ("/knowledge/{id}/{what}", review_claim),
    ("/votes/{id}/{what}", cast_vote),
    ("/approvals/{id}/{what}", decide_approval),
    ("/peers/{name}/{what}", control_peer),
    ("/do", tasks.submit_task),
    ("/tasks/{id}/{what}", tasks.control_task),
)
