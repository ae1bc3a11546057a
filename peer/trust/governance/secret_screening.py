"""Keep secrets in known formats out of the items that other peers can read (SECRET-1).

Encryption hides an item from the folder's host, but its readers keep it, show it to their agents
and may pass it on. An item that a user or an agent writes is refused, so that it can be rewritten.
An automatic item cannot be rewritten, so it is sent with its secrets masked.

Only the local peer's own words are screened. Relays and votes repeat signed content
that is already public, and task messages carry the user's code and commands unchanged.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from peer.kernel.base.caller import Caller
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.secret_formats import find_secret, mask_secrets
from peer.kernel.extension_points import list_kinds_with
from peer.trust.governance.own_secrets import mask_own_secrets, refuse_own_secrets
from soma_protocol.errors import SecretError
from soma_protocol.messages import Body, Insight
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
        f"{label} seems to contain {description}, which other peers and their agents "
        "could read, so nothing was sent",
        remedy,
    )


def screen_body(
    peer: LocalPeer, body: BodyT, *, is_automatic: bool, is_public: bool = True
) -> BodyT:
    """Return the body to send in place of an outgoing one.

    Args:
        peer: The sender, with its caller.
        body: The body.
        is_automatic: Whether to mask secrets instead of refusing them.
        is_public: Whether it leaves the home without `encrypt`. Otherwise only this software's
            own secrets count.

    Raises:
        SecretError: The item is not automatic, and has a secret that the caller may not send.
    """
    if is_automatic:
        body = mask_body_secrets(body, partial(mask_own_secrets, peer))
        return mask_body_secrets(body) if is_public else body
    if not _is_screened(body):
        return body
    texts = [getattr(body, name, None) or "" for name in _TEXT_FIELDS]
    for name in _LIST_FIELDS:
        texts += getattr(body, name, ())
    if isinstance(body, Insight):
        texts += [*body.triggers.paths, *body.triggers.errors] if body.triggers else []
        texts += [body.source.path or ""] if body.source else []
    label = "the message" if body.kind == "note" else f"the {body.kind}"
    refuse_own_secrets(peer, "\n".join(texts), label)
    if is_public:
        refuse_secrets(peer.caller, "\n".join(texts), label)
    return body


def mask_body_secrets(body: BodyT, mask: Callable[[str], str] = mask_secrets) -> BodyT:
    """Return an automatic item's body with `mask` applied to its texts.

    List entries with a secret are left out, because a mask is not a valid topic.
    """
    if not _is_screened(body):
        return body
    changes: dict[str, Any] = {}
    for name in _TEXT_FIELDS:
        if (text := getattr(body, name, None)) and (masked := mask(text)) != text:
            changes[name] = masked
    for name in _LIST_FIELDS:
        entries = getattr(body, name, ())
        kept = tuple(entry for entry in entries if mask(entry) == entry)
        if len(kept) < len(entries):
            changes[name] = kept
    if isinstance(body, Insight):
        if triggers := body.triggers:
            paths = tuple(glob for glob in triggers.paths if mask(glob) == glob)
            errors = tuple(line for line in triggers.errors if mask(line) == line)
            changes["triggers"] = replace(triggers, paths=paths, errors=errors)
        if body.source and body.source.path and mask(body.source.path) != body.source.path:
            changes["source"] = replace(body.source, path=None)
    return replace(body, **changes) if changes else body


def _is_screened(body: Body) -> bool:
    return body.kind not in list_kinds_with("unscreened")
