"""Exchange notification targets between machines.

Each machine publishes only the targets in its own settings, and each message replaces the previous
one, so a removed target disappears everywhere. Whether their author is one of the user's machines
is checked at every use.

A state is an encrypted field, so that its tokens are not readable in a home's database, in an
approval request or on an unencrypted network.
"""

from __future__ import annotations

import hashlib
import re
from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple
from urllib.parse import unquote

from peer.bus.mail.updates import flush_outbox, send_update
from peer.channels.bots.accounts import find_account_problem, list_accounts
from peer.channels.quiet_hours import read_quiet_hours
from peer.channels.scan import has_own_targets
from peer.channels.silence import list_reported_silences
from peer.channels.state_keys import (
    NOTIFICATION_PROGRESS,
    NOTIFIER_SIGNER,
    NOTIFIER_STAMP,
    NOTIFIER_STATE,
    NOTIFIER_UPDATES,
)
from peer.channels.target_state import delete_progress, load_progress, start_progress
from peer.channels.wire import (
    MAX_SERVED_TARGETS,
    MAX_TARGET_CHARS,
    MAX_TARGETS,
    BotAccount,
    NotifierState,
)
from peer.home.caller import get_agent_name
from peer.home.config.channel_settings import DISCORD, NOTIFY, TELEGRAM
from peer.home.config.settings import load_settings
from peer.home.encryption.keyring import decrypt_pairwise_field
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.remote_members import find_encryption_key
from peer.trust.governance.squads import list_own_squads, list_squad_members
from peer.trust.members import (
    find_epoch,
    has_left,
    is_own_machine,
    is_steward,
    is_stolen_key,
    is_unowned,
)
from peer.trust.people import Person, list_joined, load_people_entries, save_people_entries
from peer.trust.policy import list_own_machines
from soma_protocol import canonical, wire
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.file_encryption import (
    build_context,
    derive_decryption_key,
    derive_pairwise_key,
    encrypt_file,
)
from soma_protocol.messages import Item, TaskNotifier
from soma_protocol.records import replace

# These services act on the machine that calls them, and these parameters name its files.
_LOCAL_TARGET = re.compile(
    r"^(dbus|gio|glib|gnome|kde|macosx|qt|syslog|windows|blink1):"
    r"|[?&;][^=&;]*(template|file|pgp)[^=&;]*=",
    re.IGNORECASE,
)


@lru_cache(maxsize=64)
def identify_target(target: str | BotAccount) -> str:
    """Return the fingerprint of a URL or a bot. The hash is slow, since a URL may be guessable."""
    text = target if isinstance(target, str) else f"{target.bot_id} {target.user}"
    return hashlib.pbkdf2_hmac("sha256", ascii(text).encode(), b"soma target", 50_000, 8).hex()


def identify_targets(*states: NotifierState) -> set[str]:
    """Return the fingerprints of the targets that some machines share."""
    urls = {identify_target(url) for state in states for url in state.urls}
    return urls | {identify_target(bot) for state in states for bot in state.bots}


def _identify_all_targets(peer: LocalPeer) -> set[str]:
    return {
        *map(identify_target, peer.settings[NOTIFY].urls.split()),
        *map(identify_target, list_accounts(peer.settings)),
        *identify_targets(*load_states(peer).values()),
        *map(identify_person, list_joined(peer)),
    }


def identify_person(person: Person) -> str:
    """Return the key under which the home stores what an invited person has been sent."""
    return f"person/{person.name}/{person.invited_at}"


def _strip_private(state: NotifierState) -> NotifierState:
    return replace(state, urls=(), bots=(), quiet_hours=None, silences=(), people=())


def _is_portable(url: str) -> bool:
    is_url = re.fullmatch(r"[a-zA-Z0-9]+://\S+", url) and url.isprintable()
    is_short = len(ascii(url)) <= MAX_TARGET_CHARS
    return bool(is_url) and is_short and not _LOCAL_TARGET.search(unquote(url))


def load_states(peer: LocalPeer) -> dict[str, NotifierState]:
    """Return the valid states by address, including the last one of the local peer."""
    states = {}
    for address in sorted(peer.home.state.list_suffixes(NOTIFIER_STATE)):
        state = _load_state(peer, address)
        signer = peer.home.state.get(NOTIFIER_SIGNER[address]) or ""
        if (
            state is None
            or (address != peer.address and is_stolen_key(peer, address, signer))
            or has_left(peer, address)
        ):
            continue
        if address != peer.address and find_epoch(peer, address) not in (None, state.epoch):
            continue
        if is_own_machine(peer, address):
            states[address] = replace(state, urls=tuple(filter(_is_portable, state.urls)))
        elif is_unowned(peer, address):
            states[address] = _strip_private(state)
    return states


def _load_state(peer: LocalPeer, author: str) -> NotifierState | None:
    if ciphertext := peer.home.state.get(NOTIFIER_STATE[author]):
        with suppress(RuleError, ValueError):
            context = _build_context(peer, author, peer.address)
            if plaintext := decrypt_pairwise_field(peer, context, ciphertext):
                return wire.validate(NotifierState, plaintext, "NOTIFY-6")
    return None


def _encrypt_state(peer: LocalPeer, state: NotifierState, recipient: str, key: str) -> str:
    plaintext = canonical.encode(wire.dump(state))
    context = _build_context(peer, peer.address, recipient)
    pairwise_key = derive_pairwise_key(derive_decryption_key(peer.signer), key)
    return canonical.encode_base64(encrypt_file(pairwise_key, context, plaintext))


def _build_context(peer: LocalPeer, author: str, recipient: str) -> bytes:
    label = f"{TaskNotifier.kind}/{author}/{recipient}"
    return build_context(peer.identity.network, peer.identity.cluster, label)


def receive_state(peer: LocalPeer, item: Item, audience: str) -> str | None:
    """Store a member's state inside a transaction, or return the problem if it is refused."""
    if audience != peer.address:
        return None
    author, message = item.head.author, item.body
    assert isinstance(message, TaskNotifier)
    if "@" in peer.short_name(author):
        return f"message {item.id[:8]} refused: notifications are not shared between clusters"
    signer = peer.home.messages.get(item.id).key or ""
    if signer and is_stolen_key(peer, author, signer):
        return f"message {item.id[:8]} refused: a steward has withdrawn the key that signed it"
    state = peer.home.state
    previous_targets = _identify_all_targets(peer)
    state.put(NOTIFIER_STATE[author], message.ciphertext)
    state.put(NOTIFIER_SIGNER[author], signer)
    state.put(NOTIFIER_UPDATES, state.get(NOTIFIER_UPDATES) + 1)
    if (received := _load_state(peer, author)) and is_own_machine(peer, author):
        save_people_entries(peer, author, signer, received.people)
    targets = _identify_all_targets(peer)
    delete_progress(peer, previous_targets - targets)
    start_people(peer)
    start_progress(peer, targets, min(item.head.at, peer.clock.wall_ms()))
    return None


def publish_state(peer: LocalPeer, *, lacks_standby: bool | None = None) -> list[str]:
    """Queue the local state for the machines that lack it, and return their addresses.

    Args:
        peer: The local peer.
        lacks_standby: The new value of `NotifierState.lacks_standby`, or None to keep it.
    """
    recipients = _list_recipients(peer)
    own_key = find_encryption_key(peer, peer.address) if recipients else None
    if own_key is None:
        return []
    empty = NotifierState(epoch=peer.home.state.epoch)
    with peer.home.db.atomic(durable=False):
        previous = _load_state(peer, peer.address) or empty
        state = replace(
            _read_targets(peer, previous),
            epoch=empty.epoch,
            silences=list_reported_silences(peer),
            people=load_people_entries(peer, peer.address),
            lacks_standby=previous.lacks_standby if lacks_standby is None else lacks_standby,
        )
        state = replace(state, targets=_list_served_targets(peer, state))
        key = NOTIFIER_STATE[peer.address]
        is_used = state != empty or peer.home.state.has(key)
        if is_used:
            peer.home.state.put(key, _encrypt_state(peer, state, peer.address, own_key))
        if not (is_used and get_authorization(peer).may_act):
            return []
        return [address for address in recipients if _send_state(peer, state, address)]


def _list_recipients(peer: LocalPeer) -> list[str]:
    if not is_unowned(peer, peer.address):
        return [*map(peer.full_address, list_own_machines(peer))]
    names = {name for squad in list_own_squads(peer) for name in list_squad_members(peer, squad)}
    return [
        address
        for address in map(peer.full_address, sorted(names - {peer.name}))
        if is_steward(peer, address) or is_unowned(peer, address)
    ]


def _read_targets(peer: LocalPeer, previous: NotifierState) -> NotifierState:
    """Return a state with the targets in the settings file, on which all processes agree."""
    if get_agent_name(peer.caller):  # An agent controls the variable with the bot's token.
        return previous
    try:
        settings = peer.settings if peer.folder is None else load_settings(peer.folder, {})
    except UsageError:
        return previous
    urls = tuple(filter(_is_portable, dict.fromkeys(settings[NOTIFY].urls.split())))[:MAX_TARGETS]
    sources = {"telegram": settings[TELEGRAM].token, "discord": settings[DISCORD].token}
    # A scheduled tick lacks the variables of the user's shell.
    tokens = {
        bot.service: bot.token for bot in previous.bots if sources[bot.service].isidentifier()
    }
    accounts = [
        replace(account, token=account.token or tokens.get(account.service, ""))
        for account in list_accounts(settings)
    ]
    bots = tuple(bot for bot in accounts if not find_account_problem(bot) and _is_portable(bot.url))
    quiet_hours = read_quiet_hours(settings, peer.clock.wall_ms())
    return replace(previous, urls=urls, bots=bots, quiet_hours=quiet_hours)


def _list_served_targets(peer: LocalPeer, own_state: NotifierState) -> tuple[str, ...]:
    states = load_states(peer) | {peer.address: own_state}
    served = [
        target
        for target in sorted(identify_targets(*states.values()))
        if not load_progress(peer, target).is_out_of_reach()
    ]
    return tuple(served[:MAX_SERVED_TARGETS])


def _send_state(peer: LocalPeer, state: NotifierState, address: str) -> bool:
    key = find_encryption_key(peer, address)
    if key is None:
        return False
    if not is_own_machine(peer, address):
        state = _strip_private(state)
    context = (key, peer.signer.key, find_epoch(peer, address))
    stamp = hashlib.sha256(ascii((context, wire.dump(state))).encode()).hexdigest()
    if peer.home.state.get(NOTIFIER_STAMP[address]) == stamp:
        return False
    message = TaskNotifier(ciphertext=_encrypt_state(peer, state, address, key))
    send_update(peer, address, message)
    peer.home.state.put(NOTIFIER_STAMP[address], stamp)
    return True


def start_people(peer: LocalPeer) -> None:
    """Let each new person get the mail from the time of joining on. Requires a transaction."""
    for person in list_joined(peer):
        start_progress(peer, [identify_person(person)], min(person.joined_at, peer.clock.wall_ms()))


def share_targets(peer: LocalPeer) -> None:
    """Let new targets get the mail from now on, and tell the other machines before this sleeps."""
    targets = _identify_all_targets(peer)
    with peer.home.transaction(durable=False):
        start_people(peer)
        start_progress(peer, targets, peer.clock.wall_ms())
    flush_outbox(peer, publish_state(peer))


def forget_removed_targets(peer: LocalPeer) -> None:
    """Drop the progress of the targets that no machine has, unless a bot cannot be identified."""
    if all(account.token for account in list_accounts(peer.settings)):
        with peer.home.transaction(durable=False):
            known = {*peer.home.state.list_suffixes(NOTIFICATION_PROGRESS)}
            delete_progress(peer, known - _identify_all_targets(peer))


class Notifiers(NamedTuple):
    """The local knowledge of the machines that can notify the user, as sets of full addresses.

    Attributes:
        has_targets: Whether any machine of the user has a target in its settings.
        supplied: The user's machines that have, or have been sent, such a target.
        serving: The machines that have announced that they serve any target.
        without_standby: The machines that have announced `Activity.lacks_standby`.
    """

    has_targets: bool
    supplied: frozenset[str]
    serving: frozenset[str]
    without_standby: frozenset[str]


def find_notifiers(peer: LocalPeer) -> Notifiers:
    """Return the machines that can notify the user."""
    states = load_states(peer)
    sources = {address for address, state in states.items() if state.urls or state.bots}
    return Notifiers(
        has_targets=bool(sources) or has_own_targets(peer),
        supplied=frozenset(
            address
            for address in map(peer.full_address, list_own_machines(peer))
            if sources - {peer.address}
            or (sources and peer.home.state.has(NOTIFIER_STAMP[address]))
        ),
        serving=frozenset(address for address, state in states.items() if state.targets),
        without_standby=frozenset(
            address for address, state in states.items() if state.lacks_standby
        ),
    )
