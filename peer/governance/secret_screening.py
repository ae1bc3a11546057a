"""Keep secrets in known formats out of the items that other peers can read (SECRET-1).

Everything in the shared folder that is not encrypted can be read by all members and by the folder's
host. An item that a user or an agent writes is refused, so that it can be rewritten. An automatic
item cannot be rewritten, so it is sent with its secrets masked.

Only the local peer's own words are screened. Relays, votes and certificates repeat signed content
that is already public, and task messages carry the user's code and commands unchanged.
"""

from __future__ import annotations

from typing import Any, TypeVar

from peer.core.caller import Caller
from peer.core.secret_formats import find_secret, mask_secrets
from soma_protocol.errors import SecretError
from soma_protocol.messages import Body
from soma_protocol.records import replace

BodyT = TypeVar("BodyT", bound=Body)

_TEXT_FIELDS = ("text", "reason", "remedy", "value", "repository")
_LIST_FIELDS = ("evidence", "lines", "topics", "goals")


def refuse_secrets(caller: Caller, text: str, label: str) -> None:
    """Check that a text contains no secret, unless the user has allowed that.

    Args:
        caller: The writer of the text. An agent cannot allow secrets.
        text: The text.
        label: The name of the text in the error message, such as "the insight".

    Raises:
        SecretError: The text contains a secret. The message does not repeat it.
    """
    is_user = caller.session_id is None
    if (is_user and caller.allows_secrets) or (description := find_secret(text)) is None:
        return
    remedy = "remove it, or say where it is stored instead"
    if is_user:
        remedy += " (--allow-secret overrides this check)"
    raise SecretError(
        f"{label} seems to contain {description}, which anyone with access to the shared folder "
        "could read, so nothing was sent",
        remedy,
    )


def screen_body(caller: Caller, body: BodyT, *, is_automatic: bool) -> BodyT:
    """Return the body to send in place of an outgoing one that will not be encrypted.

    Raises:
        SecretError: The item is not automatic, and has a secret that the caller may not send.
    """
    if is_automatic:
        return mask_body_secrets(body)
    _refuse_body_secrets(caller, body)
    return body


def mask_body_secrets(body: BodyT) -> BodyT:
    """Return an automatic item's body with its secrets masked.

    List entries with a secret are left out, because a mask is not a valid topic.
    """
    if not _is_screened(body):
        return body
    changes: dict[str, Any] = {}
    for name in _TEXT_FIELDS:
        if (text := getattr(body, name, None)) and find_secret(text):
            changes[name] = mask_secrets(text)
    for name in _LIST_FIELDS:
        entries = getattr(body, name, ())
        if any(map(find_secret, entries)):
            changes[name] = tuple(entry for entry in entries if not find_secret(entry))
    return replace(body, **changes) if changes else body


def _refuse_body_secrets(caller: Caller, body: Body) -> None:
    """Raise `SecretError` if an item's body contains a secret that the caller may not send."""
    if not _is_screened(body):
        return
    texts = [getattr(body, name, None) or "" for name in _TEXT_FIELDS]
    for name in _LIST_FIELDS:
        texts += getattr(body, name, ())
    label = "the message" if body.kind == "note" else f"the {body.kind}"
    refuse_secrets(caller, "\n".join(texts), label)


def _is_screened(body: Body) -> bool:
    return body.kind not in ("vote", "certificate") and not body.kind.startswith("task")
