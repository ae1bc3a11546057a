"""Pair a bot with the user who sends it a one-time code in private.

Nothing is stored before the code arrives, so a pairing that is given up leaves the previous one in
effect. The account is kept beside the machine's key, where no agent may read.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from contextlib import suppress

from peer.channels.bots.accounts import is_valid_token, list_accounts, load_bot_class
from peer.channels.bots.base import (
    PAIRING_MESSAGE,
    Bot,
    OutgoingMessage,
    PrivateMessage,
    SendError,
)
from peer.channels.election import list_shared_accounts
from peer.channels.notifier_exchange import share_targets
from peer.channels.wire import BotAccount, Service
from peer.engines.environment import record_user_environment
from peer.home.clock import sleep_ms
from peer.home.config.channel_settings import USER_SETTINGS, get_bot_settings
from peer.home.config.settings import load_settings
from peer.home.config.settings_editor import update_settings
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import write_private
from peer.interfaces.chat.commands import list_menu
from peer.trust.people import load_people, save_people_entries
from soma_protocol import wire
from soma_protocol.errors import TimedOutError, UsageError
from soma_protocol.records import replace

CODE_LIFETIME_MINUTES = 10
_POLL_INTERVAL_MS = 1_000


def pair_bot(
    host: LocalPeer, service: Service, token: str, show: Callable[[str], None]
) -> PrivateMessage:
    """Connect a bot, make this machine its reader, and return the message with the code.

    Args:
        host: The peer of the user's machine.
        service: The chat service.
        token: The bot's token.
        show: Shows the instructions with the code to the user.

    Raises:
        UsageError: The token is malformed.
        SendError: The service cannot be used.
        TimedOutError: The code did not arrive in time.
    """
    if not is_valid_token(service, token):
        raise UsageError("that is not a bot's token", "copy the whole token, and nothing else")
    url = get_bot_settings(host.settings, service).url
    account = BotAccount(service, url, token, user="")
    code = f"pair-{host.entropy.random_bytes(6).hex()}"
    bot_class = load_bot_class(service)
    with bot_class(account) as bot:
        show(bot.start_pairing(code))
        message = _wait_for_code(host, bot, code)
        # This pairing must be the latest even if this machine's clock is behind.
        earlier = [other.paired_at for _, other in list_shared_accounts(host)]
        paired_at = max([host.clock.wall_ms(), bot.fetch_pairing_time(), *earlier]) + 1000
    account = replace(account, user=message.user, start=message.id, paired_at=paired_at)
    with bot_class(account) as bot:
        bot.set_commands(list_menu())
        path = _get_account_path(host, service)
        write_private(path, json.dumps(wire.dump(account)).encode())
        record_user_environment(host)  # The chat starts work, and a scheduler lacks the PATH.
        with host.home.transaction():  # The people stay if the previous reader is lost.
            save_people_entries(host, host.address, "", load_people(host).values())
        _save_settings(host, service, path, account.user)
        with suppress(SendError):
            bot.send(OutgoingMessage(f"Paired with {host.name}. Send /help to begin."))
    return message


def remove_bot(host: LocalPeer, service: Service) -> bool:
    """Delete this machine's pairing with its token, and return whether it had a bot."""
    had_bot = any(account.service == service for account in list_accounts(host.settings))
    _save_settings(host, service, None, None)
    with suppress(FileNotFoundError):
        os.unlink(_get_account_path(host, service))
    return had_bot


def _wait_for_code(host: LocalPeer, bot: Bot, code: str) -> PrivateMessage:
    deadline_ms = host.clock.monotonic_ms() + CODE_LIFETIME_MINUTES * 60_000
    failure = ""
    while host.clock.monotonic_ms() < deadline_ms:
        try:
            messages, failure = bot.list_private_messages(), ""
        except SendError as error:  # The previous reader may still be polling.
            messages, failure = [], f": {error.problem}"
        for message in messages:
            match = PAIRING_MESSAGE.fullmatch(message.text.strip())
            if match and match[1].lower() == code:
                return message
        sleep_ms(_POLL_INTERVAL_MS)
    raise TimedOutError(
        f"the code did not arrive within {CODE_LIFETIME_MINUTES} minutes{failure}",
        f"get a new one with `peer channel add {bot.account.service}`",
    )


def _get_account_path(host: LocalPeer, service: Service) -> str:
    assert host.folder is not None
    return os.path.abspath(os.path.join(host.folder, f"key-{service}.json"))


def _save_settings(host: LocalPeer, service: Service, path: str | None, user: str | None) -> None:
    assert host.folder is not None
    changes = {USER_SETTINGS[service]: user}
    source = get_bot_settings(host.settings, service).token
    # The user's own token file is hidden from agents only while the setting names it.
    if path or source == _get_account_path(host, service):
        changes[f"{service}.token"] = path
    update_settings(host.folder, changes)
    host.settings = load_settings(host.folder, os.environ)
    share_targets(host)
