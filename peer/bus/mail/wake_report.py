"""Tell the sender of a direct message that it wakes no session or agent, and why (SESS-70).

The roster and the recipient's heartbeat give most reasons at once. The rest arrive in the
`progress` of its receipt. Nothing is sent in return, so no loop can arise. `peer send` imports this
module.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from peer.bus.mail.hooks import MailHooks
from peer.bus.mail.sender import describe_sender
from peer.bus.mail.wake_reasons import DESCRIPTIONS
from peer.home.agent_facts import is_agent_home
from peer.home.caller import TURN_PROGRAM
from peer.home.encryption.keyring import find_cluster_key
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.text import JsonModel, Row, one_line
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.home_peers import open_home_peer
from peer.trust.policy import Action, build_classifier, is_allowed, is_for_steward_only, show
from soma_protocol import canonical, limits
from soma_protocol.errors import MissingError, RuleError, ShareError
from soma_protocol.failure_detector import classify_liveness
from soma_protocol.page import ALL
from soma_protocol.records import record
from soma_protocol.remote_text import RemoteText
from soma_protocol.signing import parse_envelope
from soma_registry import layout
from soma_registry.batch import get_batching

if TYPE_CHECKING:
    from peer.bus.mail.send import Sent

_HEARTBEAT_ERRORS = (ShareError, RuleError, KeyError, TypeError, ValueError)
_MIN_OFFLINE_MS = 6 * 60_000  # A peer that ticks often is not offline after a short silence.
_PROMPT = "the session sees it at its user's next prompt"
_CONSEQUENCES = {
    "untrusted": "only its user sees it, in their inbox",
    "charter": "only the steward sees it",
    "offline": "it is delivered when that machine returns",
    "left": "it is read only if that machine joins again",
    "halted": "it waits until a steward runs `peer resume`",
    "disabled": f"{_PROMPT}; see `peer doctor` there",
}


@record
class NotWoken(JsonModel):
    """The reason why a message wakes none of its recipient's sessions.

    Attributes:
        to: The recipient's short name.
        reason: A code of `peer.bus.mail.wake_reasons`, or for an agent `paused`,
            `unaccepted` or `unnamed`.
        detail: The reason that a paused agent gives. The JSON omits it if it is empty.
    """

    to: str
    reason: str
    detail: str = ""

    def to_json(self) -> Row:
        """Return the object that `--json` prints."""
        return {name: value for name, value in JsonModel.to_json(self).items() if value}

    def describe(self) -> str:
        """Return a line with the reason, and one with the message's fate."""
        if self.reason == "paused":
            return f"{self.to} is paused: {self.detail};\nthe message waits for its next turn"
        if self.reason == "unaccepted":
            return (
                f"{self.to} gets your messages only once its owner has approved that;\n"
                "the message waits for that decision, and you are told of a refusal"
            )
        if self.reason == "unnamed":
            return (
                f"{self.to} does not read this, and its owner is not shown it;\n"
                "ask the owner to name you in its `people`, and then send it again"
            )
        if self.reason == "no-session":  # A session may have opened since the last heartbeat.
            return (
                f"no open session is known on {self.to}, so this may wake no agent;\n"
                "it waits in the inbox there until a session or the user reads it"
            )
        if self.reason == "untrusted" and "@" in self.to:
            return (
                f"{self.to} is in another cluster, where a person sees this in the inbox;\n"
                "an agent there reads only questions, and only if its owner lets it answer"
            )
        consequence = _CONSEQUENCES.get(self.reason, _PROMPT)
        return f"no agent is woken on {self.to}: {DESCRIPTIONS[self.reason]};\n{consequence}"


def explain_sent(peer: LocalPeer, sent: Sent, *, is_reply: bool = False) -> list[NotWoken]:
    """Return an entry for each recipient of a new message that is known to wake no session.

    Args:
        peer: The sender.
        sent: The result of sending.
        is_reply: Whether it is a reply. A reply to a person is not meant to wake an agent.
    """
    reports = []
    for address in sent.addresses if sent.state == "delivered" else ():
        name, _, session = address.partition("/")
        if build_classifier(peer).is_named_person(name):  # A person is not woken.
            continue
        is_for_agent = session or not is_reply or get_authorization(peer).get_host(name)
        if is_for_agent and (report := explain_recipient(peer, name, session)):
            reports.append(report)
        elif not is_reply and _is_unaccepted(peer, name):
            reports.append(NotWoken(name, "unaccepted"))
    return reports


def _is_unaccepted(peer: LocalPeer, name: str) -> bool:
    """Return whether an agent of this home holds the sender's messages. Others send a notice."""
    if not is_agent_home(peer.home):
        return False
    with open_home_peer(peer, peer.full_address(name)) as recipient:
        return recipient is not None and not build_classifier(recipient).accepts(peer.name)


def explain_recipient(peer: LocalPeer, name: str, to_session: str) -> NotWoken | None:
    """Return the result of `predict_reason`, which has the same arguments, with any detail."""
    reason = predict_reason(peer, name, to_session)
    is_agent = bool(get_authorization(peer).get_host(name))
    if reason == "untrusted" and is_agent:
        return NotWoken(name, "unnamed")
    if reason is None and is_agent:
        status = _read_agent_status(peer, name)
        if status.get("state") == "paused":
            detail = one_line(str(status.get("reason", "")), limits.line_chars_max)
            return NotWoken(name, "paused", show(peer, RemoteText(detail, name)))
    return NotWoken(name, reason) if reason else None


def _is_named_by(peer: LocalPeer, name: str) -> bool:
    """Return whether another owner's agent announces that the local user may ask it."""
    if is_agent_home(peer.home) or not get_authorization(peer).get_host(name):
        return False
    names = {peer.name, *build_classifier(peer).list_users(peer.name)}
    return not names.isdisjoint(_read_agent_status(peer, name).get("people") or ())


def _read_agent_status(peer: LocalPeer, name: str) -> Row:
    """Return the fields of an agent's latest `AgentStatus`, or none if it cannot be read."""
    with open_home_peer(peer, peer.full_address(name)) as agent:
        if agent is not None:
            return dict(canonical.decode(agent.home.state.get(state_keys.AGENT_STATUS) or b"{}"))
    try:
        return dict(_read_heartbeat(peer, name)["agent"])
    except _HEARTBEAT_ERRORS:
        return {}


def predict_reason(peer: LocalPeer, name: str, to_session: str) -> str | None:
    """Return the code of the reason why a message would wake no agent now, or None if it may.

    An agent needs no session, and a turn's message to a user is not meant to wake one.

    Args:
        peer: The sender.
        name: The recipient's short name.
        to_session: The session or program that the message names, or "".
    """
    if name == ALL or (name == peer.name and not to_session):  # The latter is for the user.
        return None
    # Relations are symmetric. Whether the recipient has muted this peer is its secret.
    if not is_allowed(
        Action.WAKE, [build_classifier(peer).get_relation(name)]
    ) and not _is_named_by(peer, name):
        return "untrusted"
    address = peer.full_address(name)
    if all(is_for_steward_only(peer, peer.address, address, kind) for kind in ("note", "question")):
        return "charter"  # The receipt reports a rule for a single kind.
    if get_authorization(peer).get_halts_for(address):
        return "halted"
    is_agent = bool(get_authorization(peer).get_host(name))
    if not is_agent and describe_sender(peer, is_message=False).agent == TURN_PROGRAM:
        return None
    reason = _predict_from_state(peer, name, to_session)
    return None if is_agent and reason == "no-session" else reason


def _predict_from_state(peer: LocalPeer, name: str, to_session: str) -> str | None:
    def ask_hooks(recipient: LocalPeer | Row) -> str | None:
        codes = (each.predict_wake(peer, recipient, to_session) for each in list_hooks(MailHooks))
        return next(filter(None, codes), None)

    with open_home_peer(peer, peer.full_address(name)) as recipient:
        if recipient is not None:
            return ask_hooks(recipient)
    try:
        fields = _read_heartbeat(peer, name)
        return _explain_absence(peer, fields) or ask_hooks(fields)
    except MissingError:  # An agent that was just admitted runs if its machine does.
        host = get_authorization(peer).get_host(name)
        reason = _predict_from_state(peer, host, "") if host not in ("", name) else "offline"
        return reason if reason in ("offline", "left") else None
    except _HEARTBEAT_ERRORS:
        return None  # The next tick reports an unreadable or malformed heartbeat.


def _explain_absence(peer: LocalPeer, fields: Row) -> str | None:
    if fields.get("lifecycle") == "left":
        return "left"
    age_ms = max(peer.clock.wall_ms() - fields["at"], 0)
    is_silent = classify_liveness(age_ms, fields["next_tick_ms"], 0) not in ("alive", "late")
    return "offline" if is_silent and age_ms > _MIN_OFFLINE_MS else None


def _read_heartbeat(peer: LocalPeer, name: str) -> dict[str, Any]:
    """Return the signed fields of a member's heartbeat. Checking their types would be slow."""
    from soma_protocol.encrypted_fields import (
        build_heartbeat_context,
        decrypt_fields,
        read_field_key_id,
    )
    from soma_protocol.peer_documents import HEARTBEAT

    path = layout.heartbeat_path(name)
    with get_batching(peer.share).snapshot(allow_cached=True):
        data = peer.call_with_timeout(lambda: peer.share.read(path, limits.document_bytes_max))
    envelope = parse_envelope(data, (HEARTBEAT,), limits.document_bytes_max)
    member = get_authorization(peer).find_member(name)
    key = envelope.signed["key"]
    if not (member and member.get_key_state(key) == "active" and envelope.is_signed_by(key)):
        raise RuleError("HB-4", "the signing key is not an active key in the roster")
    if not peer.is_encrypted:
        return envelope.signed
    text = str(envelope.signed["encrypted"])
    cluster_key = find_cluster_key(peer, read_field_key_id(text))
    if cluster_key is None:
        raise RuleError("HB-10", "the key of the heartbeat's private fields has not arrived")
    context = build_heartbeat_context(peer.identity.network, peer.full_address(name))
    return decrypt_fields(cluster_key, context, text) | envelope.signed
