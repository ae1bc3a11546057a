"""Read the bots in the settings, and open one.

The setting `token` of a service names a variable or a file. That holds either the bare token, or
the account as JSON, as a pairing has stored it.
"""

from __future__ import annotations

import re
from contextlib import suppress

from peer.channels.bots.base import Bot, SendError
from peer.channels.bots.telegram import TelegramBot
from peer.channels.wire import BotAccount, Service
from peer.home.config.channel_settings import DISCORD, TELEGRAM, USER_SETTINGS
from peer.home.config.settings import Settings
from peer.home.secret_files import clean_pasted_secret, read_secret
from peer.home.version import format_install_command
from soma_protocol import wire
from soma_protocol.errors import RuleError
from soma_protocol.records import replace

_TOKEN_PATTERNS = {
    "telegram": r"[0-9]{1,20}:[\w-]{1,200}",
    "discord": r"[\w-]{1,100}\.[\w-]{1,100}\.[\w-]{1,200}",
}


def list_accounts(settings: Settings) -> list[BotAccount]:
    """Return the bots in the settings, at most one for each service. An unreadable token is ""."""
    telegram, discord = settings[TELEGRAM], settings[DISCORD]
    entries: list[tuple[Service, str, str, str]] = [
        ("telegram", telegram.url, telegram.token, telegram.chat),
        ("discord", discord.url, discord.token, discord.user),
    ]
    return [_read_account(*entry) for entry in entries if entry[-1]]


def _read_account(service: Service, url: str, source: str, user: str) -> BotAccount:
    secret = read_secret(source)
    if secret.startswith("{"):
        with suppress(RuleError, ValueError):
            stored = wire.validate(BotAccount, secret.encode(), "NOTIFY-6")
            return replace(stored, service=service, url=url, user=user)
    return BotAccount(service, url, secret, user)


def is_valid_token(service: Service, token: str) -> bool:
    """Return whether a text has the form of a token of a service."""
    return bool(re.fullmatch(_TOKEN_PATTERNS[service], token, re.ASCII))


def find_account_problem(account: BotAccount) -> str:
    """Return why an account can be neither used nor shared, or "" if it is well-formed."""
    if not re.fullmatch(r"[1-9][0-9]{0,19}", account.user):  # Telegram's groups are negative.
        setting = USER_SETTINGS[account.service]
        return f"{setting} must be the numeric ID of the user in a private chat"
    if not account.token:
        return f"{account.service}.token names no variable or readable file with a token"
    if not is_valid_token(account.service, account.token):
        problem = f"the variable or file in {account.service}.token must hold only the bot's token"
        extras = clean_pasted_secret(account.token)[1]
        return f"{problem}, but that has {extras}" if extras else problem
    return ""


def open_bot(account: BotAccount) -> Bot:
    """Return the bot of an account, without making a request.

    Raises:
        SendError: The account is malformed, or the service's library is not installed.
    """
    if problem := find_account_problem(account):
        raise SendError(problem)
    return load_bot_class(account.service)(account)


def load_bot_class(service: Service) -> type[Bot]:
    """Import the client of a service. Raise `SendError` if its library is not installed."""
    if service == "telegram":
        return TelegramBot
    try:
        from peer.channels.bots.discord import DiscordBot
    except ImportError:
        raise SendError(
            "Discord needs discord.py on each machine that reads the chat or notifies you",
            f"install it with `{format_install_command('discord')}`",
        ) from None
    return DiscordBot
