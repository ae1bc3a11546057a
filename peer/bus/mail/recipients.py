"""Resolve the recipients of a message: `PEER`, `PEER/PROGRAM`, `PEER/SESSION` or a person.

`MailHooks` resolves the names of local sessions, which take precedence over those of members. An
agent reaches its user under the name of their peer.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress

from peer.bus.mail.hooks import MailHooks, get_routing
from peer.bus.mail.sender import load_readable_head
from peer.home.agent_facts import is_agent_home, list_named_people
from peer.home.caller import get_agent_name
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.validation import blame_field
from peer.trust.governance.authorization import Authorization, get_authorization
from peer.trust.governance.home_peers import open_home_peer
from peer.trust.governance.squads import is_squad_address, list_squad_addressees
from peer.trust.members import shares_inbox
from peer.trust.policy import build_classifier, is_hidden_from_caller
from soma_protocol import limits, names
from soma_protocol.errors import NotFoundError, RuleError, UsageError
from soma_protocol.governance.documents import LINK_ROLE_PREFIX, Member
from soma_protocol.messages import Alert, Answer, Item, Note, Question
from soma_protocol.page import ALL
from soma_protocol.records import record


@record
class Recipient:
    """The destination of one message.

    Attributes:
        address: A peer's full address, or `all`. The sender's own stands for its home.
        session: The name of the session that should receive the message, or None.
        person: The invited person for whom it is meant, or None.
    """

    address: str
    session: str | None = None
    person: str | None = None


def is_own_address(peer: LocalPeer, text: str) -> bool:
    """Return whether a recipient is the local peer, or one of its programs or sessions."""
    is_own_name = peer.full_address(text.partition("/")[0]) == peer.address
    return is_own_name or _resolve_local_session(peer, text) is not None


def _resolve_local_session(peer: LocalPeer, text: str) -> str | None:
    sessions = (hooks.resolve_local_session(peer, text) for hooks in list_hooks(MailHooks))
    return next(filter(None, sessions), None)


def format_recipient(peer: LocalPeer, recipient: Recipient) -> str:
    """Format a recipient as `PEER` or `PEER/SESSION`, without the local cluster."""
    name = recipient.person or peer.short_name(recipient.address)
    return f"{name}/{recipient.session}" if recipient.session else name


@blame_field("to")
def resolve_recipients(
    peer: LocalPeer,
    authorization: Authorization,
    texts: Sequence[str],
    parent: StoredMessage | None,
) -> list[Recipient]:
    """Resolve names to distinct recipients, in the given order.

    Args:
        peer: The sender.
        authorization: Its effective documents.
        texts: Short names or full addresses, each with an optional `/SESSION`, or `all`.
        parent: The message that is replied to. A reply to its author names the session that wrote
            it, unless another session is given.

    Raises:
        UsageError: A name is malformed or ambiguous, or the sender addresses itself.
        NotFoundError: There is no such member, no link to its cluster, or no such local session.
    """
    recipients = (
        _resolve_person(peer, authorization, text, parent)
        or _resolve_text(peer, authorization, text, parent)
        for text in texts
    )
    return list(dict.fromkeys(recipients))


def describe_unknown_sessions(peer: LocalPeer, recipients: Iterable[Recipient]) -> tuple[str, ...]:
    """Return a warning for each session of a peer in the cluster that is not known to be open.

    This is no error, because heartbeats lag and a peer need not publish its sessions.
    """
    warnings = (
        _get_advice(peer, format_recipient(peer, recipient))
        for recipient in recipients
        if recipient.session and "@" not in peer.short_name(recipient.address)
    )
    return tuple(filter(None, warnings))


def find_parent(peer: LocalPeer, item_id: str | None) -> StoredMessage | None:
    """Return the message that is replied to, or None if there is none or it is not stored.

    Raises:
        UsageError: It is a question that has no recipient yet.
    """
    parent = None
    with suppress(NotFoundError):
        parent = None if item_id is None else peer.home.messages.get(item_id)
    if parent is not None and parent.state == "unassigned":
        raise UsageError(f"nobody has request {parent.id[:8]} yet", "cancel it, and send a new one")
    return parent


def check_remote_addresses(
    peer: LocalPeer, recipients: list[str], *, refresh: bool
) -> tuple[str, ...]:
    """Return a warning for each address in another cluster that may be mistyped."""
    remote = [address for address in recipients if "@" in peer.short_name(address)]
    if not remote:
        return ()
    from peer.bus.delivery.cross_cluster import describe_unknown_address

    warnings = (describe_unknown_address(peer, address, refresh=refresh) for address in remote)
    return tuple(filter(None, warnings))


def is_for_owner(peer: LocalPeer, recipient: Recipient) -> bool:
    """Return whether only the machines of an agent's owner can read its mail to a recipient."""
    # A session passes its mail on to its model's provider.
    has_other_reader = recipient.person or recipient.session or recipient.address == ALL
    is_personal = is_agent_home(peer.home) and not has_other_reader
    return is_personal and peer.is_encrypted and shares_inbox(peer, recipient.address)


def refuse_bridges(
    peer: LocalPeer, items: Mapping[str, Sequence[Item]], parent_id: str | None
) -> None:
    """Raise `UsageError` for a message to a bridge that has a cluster's name, and so no reader.

    Only a message that a person has written as the bridge can be answered (LINK-200).

    Args:
        peer: The sender.
        items: The items to send, by the address of their recipient.
        parent_id: The item to which they reply.
    """
    for address, addressed in items.items():
        if not any(isinstance(item.body, Note | Question | Answer | Alert) for item in addressed):
            continue
        name, _, cluster = address.partition("@")
        member = get_authorization(peer).find_member(name)
        if cluster not in ("", peer.identity.cluster):
            from peer.trust.governance.remote_members import get_remote_member

            member = get_remote_member(peer, address)
        if not (linked := find_bridged_cluster(member) if member else ""):
            continue
        parent = find_parent(peer, parent_id)
        if parent is None or parent.author != address or parent.auto:
            other = cluster if linked == peer.identity.cluster else linked
            raise UsageError(
                f"{peer.short_name(address)} is the bridge between {cluster} and {linked}, and "
                "reads no messages, so nothing was sent",
                f"name a member, as in NAME@{other}",
            )


def find_bridged_cluster(member: Member) -> str:
    """Return the cluster that a member links if it is only a bridge, or else ""."""
    if not (member.roles and all(role.startswith(LINK_ROLE_PREFIX) for role in member.roles)):
        return ""
    linked = member.roles[0].removeprefix(LINK_ROLE_PREFIX)
    # With another name it is an ordinary peer that serves as the bridge, and reads its mail.
    return linked if member.name.startswith(linked.partition(".")[0]) else ""


def is_own_audience(peer: LocalPeer, targets: Iterable[str]) -> bool:
    """Return whether some peers, and all members of some squads, belong to the local user."""
    members = (
        list_squad_addressees(peer, name) if is_squad_address(peer, name) else [name]
        for name in map(peer.short_name, targets)
    )
    has_same_user = build_classifier(peer).has_same_user
    return all(name != ALL and has_same_user(name) for each in members for name in each)


def require_encryption(peer: LocalPeer, recipients: list[Recipient]) -> None:
    """Raise `UsageError` unless only the recipients could read a message."""
    if any(recipient.address == ALL for recipient in recipients):
        raise UsageError(
            "every member can read a broadcast; name the recipients, or remove --encrypt"
        )
    if not peer.is_encrypted:
        raise UsageError(
            "this network was created without encryption, so nothing was sent",
            "remove --encrypt to send the message in plain text",
        )


def _get_advice(peer: LocalPeer, address: str) -> str | None:
    advice = (hooks.advise_on_address(peer, address) for hooks in list_hooks(MailHooks))
    return next(filter(None, advice), None)


def _resolve_text(
    peer: LocalPeer, authorization: Authorization, text: str, parent: StoredMessage | None
) -> Recipient:
    name, slash, session = text.partition("/")
    if slash:
        if name == ALL:
            raise UsageError("a broadcast cannot name a session; use PEER/SESSION or `all`")
        session = _validate_session_name(session)
        if peer.full_address(name) != peer.address:
            return Recipient(resolve_recipient(peer, authorization, name), session)
        text = f"{name}/{session}"
    if local_session := _resolve_local_session(peer, text):
        return Recipient(peer.address, local_session)
    if slash:
        raise NotFoundError(f"{peer.name} has no open session named {session}")
    if parent is None or parent.is_local or parent.author != peer.full_address(name):
        if peer.full_address(name) == peer.address and get_agent_name(peer.caller):
            return Recipient(peer.address)
        address = resolve_recipient(peer, authorization, name)
        for hooks in list_hooks(MailHooks):
            hooks.check_recipient(peer, name)
        return Recipient(address)
    if parent.is_internal:
        _check_internal_reply(peer, parent)
    else:
        resolve_recipient(peer, authorization, name)
    head = load_readable_head(parent)
    # The author chose the session's name, which the caller would see as the recipient.
    is_shown = not is_hidden_from_caller(peer, parent.author, item_id=parent.id)
    return Recipient(parent.author, head.from_session if head and is_shown else None)


def _resolve_person(
    peer: LocalPeer, authorization: Authorization, text: str, parent: StoredMessage | None
) -> Recipient | None:
    """Return the invited person who is meant, or None. The sender's machine delivers to them."""
    host = peer.full_address(authorization.get_host(peer.name) or peer.name)
    if host == peer.address:  # Invited people write only to agents, so any such claim is false.
        return None
    name = parent.from_person if parent else ""
    if parent and name and text in (parent.author, name) and shares_inbox(peer, parent.author):
        is_member = authorization.admits(parent.author)  # Another machine may read the bot now.
        return Recipient(parent.author if is_member else host, person=name)
    if text not in list_named_people(peer.home):
        return None
    if find_person_state(peer, text) == "joined":  # A member may since have got their name too.
        return Recipient(host, person=text)
    if authorization.find_member(text):
        return None
    remedy = f"the owner can invite them with `peer channel invite {text}`, or approve a successor"
    raise NotFoundError(f"{text} is not in the chat, so nothing was sent", remedy)


def find_person_state(agent: LocalPeer, name: str) -> str:
    """Return an invited person's state as an agent's machine knows it. It is empty if unknown.

    A later holder of the name counts as removed, until the owner has approved them (PEOPLE-10).
    """
    from peer.trust.holders import is_later_holder  # Few messages need these.
    from peer.trust.people import load_people

    host = agent.full_address(get_authorization(agent).get_host(agent.name) or agent.name)
    with open_home_peer(agent, host) as opened:
        person = load_people(opened).get(name) if opened else None
        if opened and person and is_later_holder(opened, agent.home, name):
            return "removed"
    return person.state if person else ""


def _validate_session_name(text: str) -> str:
    """Return a session's name in lower case, or raise `UsageError` if it is malformed."""
    name = text.lower()
    if len(name) > limits.session_chars_max or not re.fullmatch(names.session_pattern, name):
        raise UsageError(
            f"{text[:80]!r} is not a valid session name; list the sessions with `peer agent "
            "sessions`"
        )
    return name


def _check_internal_reply(peer: LocalPeer, parent: StoredMessage) -> None:
    """Check that a message that was sent within this home has another sender to reply to."""
    short_id = parent.id[:8]
    if parent.auto:
        raise UsageError(f"{short_id} is a notification from this peer and needs no reply")
    is_same_session = get_routing(peer.home, parent.id).sender_id == peer.caller.session_id
    if is_same_session and parent.agent == get_agent_name(peer.caller):
        raise UsageError(
            f"{short_id} is your own message; follow up with `peer send {peer.name}/SESSION TEXT "
            f"--reply-to {short_id}`"
        )


def resolve_recipient(peer: LocalPeer, authorization: Authorization, name: str) -> str:
    """Resolve a recipient's name to its full address.

    Args:
        peer: The sender.
        authorization: Its effective documents.
        name: A short name, a full address, or `all`, which is returned unchanged.

    Raises:
        UsageError: The name is malformed or is the sender's own.
        NotFoundError: There is no such member, or no link to its cluster.
    """
    if name == ALL:
        return ALL
    address = peer.full_address(name)
    if authorization.admits(address):
        if address == peer.address:
            raise UsageError(
                "a peer cannot send a message to itself; specify another peer, `all` or one of its "
                f"sessions as {peer.name}/SESSION"
            )
        return address
    try:
        parsed = names.Address.parse(address)
    except RuleError as error:
        raise UsageError(f"{name!r} is not a valid peer name: {error.reason}") from error
    local_cluster = peer.identity.cluster
    if parsed.cluster != local_cluster:
        from peer.bus.delivery.cross_cluster import rank_bridges

        if rank_bridges(peer, str(parsed)):
            return str(parsed)
        raise NotFoundError(
            f"no link leads from {local_cluster} to {parsed.cluster}; create one with `peer "
            f"member invite {parsed.cluster} --link --via DIR`, or between your own clusters with "
            "`peer network link add FOLDER`"
        )
    advice = _get_advice(peer, name) or "list the members with `peer member list`"
    raise NotFoundError(f"no peer named {name} in {local_cluster}", advice)
