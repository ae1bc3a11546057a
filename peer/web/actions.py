"""What the forms of the pages do: each as the command that it names.

Rules: a form says what was decided; whatever is refused is an error in words. Who signs as a
steward types the passphrase each time (`stewards`).
"""

from __future__ import annotations

from peer.api.peer import Peer
from peer.web import stewards, tasks
from peer.web.page import Act, Done, Form, typed
from protocol.errors import NotFoundError


def send(peer: Peer, form: Form) -> Done:
    """`peer send`."""
    to, encrypt = form.get("to", ""), "encrypt" in form
    sent = peer.send(to, typed(form), encrypt=encrypt)
    command = f"peer send {to} TEXT{' --encrypt' * encrypt}"
    return Done(f"/messages/{sent.ids[0]}", f"Your message to {to} is on its way.", command)


def reply(peer: Peer, form: Form, id: str) -> Done:
    """`peer reply`."""
    to = peer.message(id).sender
    peer.reply(id, typed(form))
    return Done(
        _back(form, f"/messages/{id}"),
        f"Your answer to {to} is on its way.",
        f"peer reply {id[:8]} TEXT",
    )


def read(peer: Peer, form: Form, id: str) -> Done:
    """`peer read`: a question that needs no answer."""
    peer.read(id)
    return Done(_back(form, "/"), "It waits no more.", f"peer read {id[:8]}")


def judge(peer: Peer, form: Form, id: str, what: str) -> Done:
    """`peer knowledge endorse`, and `dispute`."""
    if what == "endorse":
        peer.endorse(id)
        said = "Everybody will see that you stand behind it."
    elif what == "dispute":
        peer.dispute(id, typed(form))
        said = "Everybody will see that you dispute it, and why."
    else:
        raise NotFoundError(f"nobody can {what} a claim")
    why = " --because TEXT" if what == "dispute" else ""
    return Done(f"/knowledge/{id}", said, f"peer knowledge {what} {id[:8]}{why}")


def vote(peer: Peer, form: Form, id: str, what: str) -> Done:
    """`peer vote cast`."""
    if what not in ("yes", "no"):
        raise NotFoundError(f"a vote is yes or no, not {what}")
    peer.vote(id, what == "yes")
    return Done("/", f"You voted {what}.", f"peer vote cast {id[:8]} {what}")


def decide(peer: Peer, form: Form, id: str, what: str) -> Done:
    """`peer approve`, and `deny`: of exactly what the id, which is a hash, stands for."""
    if what not in ("approve", "deny"):
        raise NotFoundError(f"a request is approved or denied, not {what}")
    said = _signed(peer, form, what, id)
    return Done("/", f"{said}.", f"peer {what} {id[:8]}")


def order(peer: Peer, form: Form, name: str, what: str) -> Done:
    """`peer halt`, `resume`, and `mute`."""
    if what == "mute":
        _, fresh = peer.mute(name)
        return Done(
            "/network", f"{name} is muted" if fresh else "It was so already", f"peer mute {name}"
        )
    if what not in ("halt", "resume"):
        raise NotFoundError(f"nobody can {what} a peer")
    said = _signed(peer, form, what, name)
    return Done("/network", said.partition("\n")[0], f"peer {what} {name}")


def _signed(peer: Peer, form: Form, command: str, what: str) -> str:
    return stewards.run(peer, command, what, form.get("passphrase", ""), form.get("text", ""))


def _back(form: Form, usual: str) -> str:
    """Back to where the form stood, if that is the first page."""
    return "/" if form.get("back") == "/" else usual


ACTS: tuple[tuple[str, Act], ...] = (
    ("/messages", send), ("/messages/{id}/reply", reply), ("/messages/{id}/read", read),
    ("/knowledge/{id}/{what}", judge), ("/votes/{id}/{what}", vote),
    ("/approvals/{id}/{what}", decide), ("/peers/{name}/{what}", order),
    ("/do", tasks.do), ("/tasks/{id}/{what}", tasks.steer),
)  # fmt: skip
