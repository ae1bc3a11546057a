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
from urllib.parse import unquote

from peer.bus.mail.updates import flush_outbox, send_update
from peer.extensions.chat.delivery import is_failing
from peer.extensions.chat.settings import NOTIFY, TELEGRAM
from peer.extensions.chat.state_keys import (
    NOTIFIER_SIGNER,
    NOTIFIER_STAMP,
    NOTIFIER_STATE,
    NOTIFIER_UPDATES,
)
from peer.extensions.chat.wire import (
    MAX_SERVED_TARGETS,
    MAX_TARGET_CHARS,
    MAX_TARGETS,
    NotifierState,
    TaskNotifier,
    TelegramBot,
)
from peer.home.caller import get_agent_name
from peer.home.config.settings import Settings, load_settings
from peer.home.encryption.keyring import decrypt_pairwise_field
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import read_secret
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
from peer.trust.policy import list_own_machines
from soma_protocol import canonical, wire
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.file_encryption import (
    build_context,
    derive_decryption_key,
    derive_pairwise_key,
    encrypt_file,
)
from soma_protocol.messages import Item
from soma_protocol.records import replace

# These services act on the machine that calls them, and these parameters name its files.
_LOCAL_TARGET = re.compile(
    r"^(dbus|gio|glib|gnome|kde|macosx|qt|syslog|windows|blink1):"
    r"|[?&;][^=&;]*(template|file|pgp)[^=&;]*=",
    re.IGNORECASE,
)


@lru_cache(maxsize=64)
def identify_target(target: str | TelegramBot) -> str:
    """Return the fingerprint of a URL or a bot. The hash is slow, since a URL may be guessable."""
    text = target if isinstance(target, str) else f"{target.token.partition(':')[0]} {target.chat}"
    return hashlib.pbkdf2_hmac("sha256", ascii(text).encode(), b"soma target", 50_000, 8).hex()


def read_bot(settings: Settings) -> TelegramBot | None:
    """Return the bot in the settings, if any. Its token is "" if it cannot be read."""
    telegram = settings[TELEGRAM]
    if not telegram.chat:
        return None
    return TelegramBot(telegram.url, read_secret(telegram.token), telegram.chat)


def is_valid_token(token: str) -> bool:
    """Return whether a text has the form of a bot's token."""
    return bool(re.fullmatch(r"[0-9]{1,20}:[\w-]{1,200}", token, re.ASCII))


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
            states[address] = replace(state, urls=(), bot=None)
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
    state.put(NOTIFIER_STATE[author], message.ciphertext)
    state.put(NOTIFIER_SIGNER[author], signer)
    state.put(NOTIFIER_UPDATES, state.get(NOTIFIER_UPDATES) + 1)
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
    bot = read_bot(settings)
    # A scheduled tick lacks the variables of the user's shell.
    if bot and previous.bot and not bot.token and settings[TELEGRAM].token.isidentifier():
        bot = replace(bot, token=previous.bot.token)
    is_private = bot and re.fullmatch(r"[1-9][0-9]{0,19}", bot.chat)
    if not (bot and is_private and is_valid_token(bot.token) and _is_portable(bot.url)):
        bot = None
    return replace(previous, urls=urls, bot=bot)


def _list_served_targets(peer: LocalPeer, own_state: NotifierState) -> tuple[str, ...]:
    states = load_states(peer) | {peer.address: own_state}
    targets = {identify_target(url) for state in states.values() for url in state.urls}
    targets |= {identify_target(state.bot) for state in states.values() if state.bot}
    served = sorted(target for target in targets if not is_failing(peer, target))
    return tuple(served[:MAX_SERVED_TARGETS])


def _send_state(peer: LocalPeer, state: NotifierState, address: str) -> bool:
    key = find_encryption_key(peer, address)
    if key is None:
        return False
    if not is_own_machine(peer, address):
        state = replace(state, urls=(), bot=None)
    context = (key, peer.signer.key, find_epoch(peer, address))
    stamp = hashlib.sha256(ascii((context, wire.dump(state))).encode()).hexdigest()
    if peer.home.state.get(NOTIFIER_STAMP[address]) == stamp:
        return False
    message = TaskNotifier(ciphertext=_encrypt_state(peer, state, address, key))
    send_update(peer, address, message)
    peer.home.state.put(NOTIFIER_STAMP[address], stamp)
    return True


def share_targets(peer: LocalPeer) -> None:
    """Tell the user's other machines about changed targets now, since this one may soon sleep."""
    flush_outbox(peer, publish_state(peer))
