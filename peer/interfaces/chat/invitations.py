"""Invite a person to the bot with a code that works once, and remove them again (PEOPLE-1)."""

from __future__ import annotations

import hashlib
from contextlib import suppress
from typing import get_args

from peer.agents.requests.board import load_board
from peer.agents.requests.orders import give_order
from peer.channels.bots.base import INVITATION_MESSAGE, OutgoingMessage, PrivateMessage
from peer.channels.notifier_exchange import share_targets, start_people
from peer.channels.progress import Chat, Outcome
from peer.channels.state_keys import NOTIFICATION_DUE_AT
from peer.channels.wire import Service
from peer.home.caller import require_user
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.home.validation import validate_name
from peer.interfaces.chat.people import format_help
from peer.trust.governance.authorization import get_authorization
from peer.trust.people import MAX_PEOPLE, Person, load_people, save_people_entries
from soma_protocol import DAY_MS
from soma_protocol.errors import NotFoundError, SomaError, UsageError
from soma_protocol.records import replace

CODE_LIFETIME_DAYS = 3
_MAX_NAME_CHARS = 40


def create_code(host: LocalPeer) -> str:
    """Return a new code, which has no effect until `invite_person` stores it."""
    return f"join-{host.entropy.random_bytes(10).hex()}"


def invite_person(host: LocalPeer, name: str, code: str) -> None:
    """Store an invitation in place of any unused one, and tell the owner's other machines.

    Raises:
        HumanNeededError: The caller is an agent.
        UsageError: The name is invalid or taken, or there are too many.
    """
    require_user(host.caller, "invite a person")
    validate_name(name, "person")
    if name in get_args(Service):
        raise UsageError(f"{name} is the name of a chat provider", "give the person's name")
    if get_authorization(host).find_member(name):
        remedy = "choose another name; a member can be listed in `people` without an invitation"
        raise UsageError(f"{name} is the name of a present or former member", remedy)
    with host.home.transaction():
        people = load_people(host)
        earlier = people.get(name)
        if earlier and earlier.state == "joined":
            remedy = f"to replace their account, first run `peer channel remove {name}`"
            raise UsageError(f"{name} is already in the chat", remedy)
        if earlier is None and len(people) >= MAX_PEOPLE:
            raise UsageError(f"{MAX_PEOPLE} names are in use", "reuse that of a removed person")
        # It must be the latest even if this machine's clock is behind.
        invited_at = max(host.clock.wall_ms(), earlier.invited_at + 1 if earlier else 0)
        person = Person(name=name, state="invited", invited_at=invited_at, code_hash=_hash(code))
        save_people_entries(host, host.address, "", [person])
    share_targets(host)


def has_expired(host: LocalPeer, person: Person) -> bool:
    """Return whether an invitation is unused, and too old to be used."""
    age_ms = host.clock.wall_ms() - person.invited_at
    return person.state == "invited" and age_ms > CODE_LIFETIME_DAYS * DAY_MS


def accept_code(chat: Chat, message: PrivateMessage, outcome: Outcome) -> bool:
    """Let a stranger who has sent a valid code join, and tell the owner. Commits `outcome`.

    Args:
        chat: The owner's chat.
        message: The stranger's message.
        outcome: The step that stores the event's cursor.

    Returns:
        Whether the code was valid. An invalid one gets no reply, like all mail of strangers.
    """
    host, account = chat.peer, chat.bot.account
    match = INVITATION_MESSAGE.fullmatch(message.text.strip())
    code_hash = _hash(match[1]) if match else None
    with host.home.transaction():
        invitations = (each for each in load_people(host).values() if each.code_hash == code_hash)
        person = next((each for each in invitations if not has_expired(host, each)), None)
        if person is None:
            outcome.commit()
            return False
        person = replace(person, state="joined", code_hash="", joined_at=host.clock.wall_ms())
        person = replace(person, service=account.service, user=message.user, start=message.id)
        save_people_entries(host, host.address, "", [person])
        start_people(host)
        host.home.state.put(NOTIFICATION_DUE_AT, 0)  # Approvals may already wait for them.
        label = f"“{one_line(message.user_name, _MAX_NAME_CHARS)}” (user {message.user})"
        advice = f"If that is the wrong person, run `peer channel remove {person.name}`."
        outcome.commit(OutgoingMessage(f"{person.name} has joined as {label}. {advice}"))
        person_chat = chat.open_for(person)
        welcome = f"You have joined as {person.name}.\n\n{format_help(person_chat)}"
        person_chat.save(OutgoingMessage(welcome))
    share_targets(host)
    return True


def remove_person(host: LocalPeer, name: str) -> tuple[list[str], list[str]]:
    """End a person's access or invitation, and cancel their open requests (PEOPLE-6).

    It can be repeated, for the requests that could not be cancelled.

    Returns:
        The IDs of the requests whose cancellation is ordered, and a sentence for each gap.

    Raises:
        HumanNeededError: The caller is an agent.
        NotFoundError: No person has ever had this name.
    """
    require_user(host.caller, "remove a person")
    with host.home.transaction():
        if (person := load_people(host).get(name)) is None:
            problem = f"{one_line(name, _MAX_NAME_CHARS)} is neither a bot nor an invited person"
            raise NotFoundError(problem, "see `peer channel list`")
        removed = Person(name=name, state="removed", invited_at=person.invited_at)
        save_people_entries(host, host.address, "", [removed])
    share_targets(host)
    board = load_board(host, kind="request")
    ids = [request.id for request in board.list_of_person(name)]
    cancelled = []
    for request_id in ids:
        with suppress(SomaError):  # It is reported as a gap.
            cancelled.append(give_order(host, request_id, "cancel").request.id)
    gaps = [f"request {each[:8]} could not be cancelled" for each in ids if each not in cancelled]
    return cancelled, [*gaps, *board.gaps]


def _hash(code: str) -> str:
    return hashlib.sha256(code.lower().encode()).hexdigest()
