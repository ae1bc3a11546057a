"""Keep secrets out of the items that other peers can read (SECRET-1, SECRET-2).

Encryption hides an item from the folder's host, but its readers keep it, show it to their agents
and may pass it on. An item that a user or an agent writes is refused, so that it can be rewritten.
An automatic item cannot be rewritten, so it is sent with its secrets masked.

An agent may not send this software's own keys, codes and tokens even with `--encrypt`, because the
recipient may be the one who talked it into sending them.

Only the local peer's own words are screened. Relays and votes repeat signed content
that is already public, and tasks are screened when they are submitted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from peer.home.agent_access import is_closed_in_any_home
from peer.home.caller import Caller, get_agent_name
from peer.home.extension_points import list_kinds_with
from peer.home.local_peer import LocalPeer
from peer.home.secrets import SecretDetector
from soma_protocol.errors import HumanNeededError, SecretError
from soma_protocol.messages import Body, Insight, TaskNotifier
from soma_protocol.records import replace

_TEXT_FIELDS = ("text", "quote", "reason", "remedy", "value", "repository")
_LIST_FIELDS = ("evidence", "lines", "topics", "goals")


class KnownSecretDetector(SecretDetector):
    """The detector for content that only the owner's machines can read (SECRET-4).

    A text that only resembles a secret, such as a link with `?token=`, passes.
    """

    def locate(self, text: str) -> Iterator[tuple[str, int, int]]:
        """Yield the description, start and end of each known secret in a text."""
        return self.locate_known(text)


def refuse_secrets(
    peer: LocalPeer,
    text: str,
    label: str,
    *,
    is_public: bool = True,
    detector: SecretDetector | None = None,
) -> None:
    """Check that a text contains no secret that the caller may not send.

    Args:
        peer: The local peer. Its caller wrote the text; only a user can allow secrets.
        text: The text.
        label: The name of the text in the error message, such as "the insight".
        is_public: Whether it leaves the home without `encrypt`. Otherwise only an agent's text is
            checked, and only for this software's own secrets.
        detector: The detector, if the text does not come from the caller's directory.

    Raises:
        SecretError: The text contains a secret. The message does not repeat it.
    """
    detector = detector or SecretDetector(peer)
    is_user = not get_agent_name(peer.caller)
    _check_text(peer, detector, text, label, is_user=is_user, is_public=is_public)


def _check_text(
    peer: LocalPeer,
    detector: SecretDetector,
    text: str,
    label: str,
    *,
    is_user: bool,
    is_public: bool,
) -> None:
    if not is_user and detector.mask_own(text) != text:
        raise SecretError(
            f"{label} contains a key, code or token of a peer network, or a connection's secret, "
            "so nothing was sent",
            "remove it, and tell your user if someone asked for it",
        )
    if not is_public or (is_user and peer.caller.allows_secrets):
        return
    if description := detector.find(text):
        override = " (--allow-secret overrides this check)" if is_user else ""
        raise SecretError(
            f"{label} seems to contain {description}, which other peers and their agents "
            "could read, so nothing was sent",
            f"remove it, or say where it is stored instead{override}",
        )


def refuse_closed_path(path: str, peer: LocalPeer | None = None) -> None:
    """Raise `HumanNeededError` if an agent names a path in a home that is closed to it.

    Args:
        path: A file or directory that this process would read or write for its caller.
        peer: The local peer, if it is open. Otherwise only the environment identifies an agent.
    """
    by_agent = get_agent_name(peer.caller if peer else Caller())
    if by_agent and path and "\0" not in path and is_closed_in_any_home(path):
        raise HumanNeededError(
            f"an agent may not use {path}, which is in a peer's private home", "choose another path"
        )


def screen_body[BodyT: Body](
    peer: LocalPeer, body: BodyT, *, is_automatic: bool, detector: SecretDetector | None = None
) -> BodyT:
    """Return the body to send in place of an outgoing one; see `screen_bodies`."""
    return screen_bodies(peer, [body], is_automatic=is_automatic, detector=detector)[0]


def screen_bodies[BodyT: Body](
    peer: LocalPeer,
    bodies: Sequence[BodyT],
    *,
    is_automatic: bool,
    is_public: bool = True,
    detector: SecretDetector | None = None,
) -> Sequence[BodyT]:
    """Return the bodies to send in place of outgoing ones.

    Args:
        peer: The sender, with its caller.
        bodies: The bodies.
        is_automatic: Whether to mask secrets instead of refusing them.
        is_public: Whether they leave the home without `encrypt`. Otherwise only this software's
            own secrets count.
        detector: The detector that a batch shares, because each one searches for environment files.

    Raises:
        SecretError: An item is not automatic, and has a secret that the caller may not send.
    """
    unscreened = (TaskNotifier.kind, *list_kinds_with("unscreened"))
    detector = detector or SecretDetector(peer)
    if is_automatic:
        mask = detector.mask if is_public else detector.mask_own
        return [body if body.kind in unscreened else _mask_body(body, mask) for body in bodies]
    is_user = not get_agent_name(peer.caller)
    for body in bodies:
        if body.kind not in unscreened:
            label = "the message" if body.kind == "note" else f"the {body.kind}"
            _check_text(
                peer, detector, _join_texts(body), label, is_user=is_user, is_public=is_public
            )
    return bodies


def _join_texts(body: Body) -> str:
    texts = [getattr(body, name, None) or "" for name in _TEXT_FIELDS]
    for name in _LIST_FIELDS:
        texts += getattr(body, name, ())
    if isinstance(body, Insight):
        texts += [*body.triggers.paths, *body.triggers.errors] if body.triggers else []
        texts += [body.source.path or ""] if body.source else []
    return "\n".join(texts)


def _mask_body[BodyT: Body](body: BodyT, mask: Callable[[str], str]) -> BodyT:
    """Return an automatic item's body with `mask` applied to its texts.

    List entries with a secret are left out, because a mask is not a valid topic.
    """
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
