"""The settings of notifications, the ping and the bots. Only a host uses them."""

from __future__ import annotations

import re

from peer.home.config.setting_checks import (
    check_url,
)
from peer.home.config.setting_sections import (
    Section,
    define_setting,
)
from peer.home.config.settings import Settings
from soma_protocol.records import record


def parse_quiet_hours(text: str) -> tuple[int, int]:
    """Return the minutes after midnight of both ends of a period, or raise `ValueError`."""
    time = r"([01]?[0-9]|2[0-3]):([0-5][0-9])"
    if match := re.fullmatch(f"{time} ?[-–] ?{time}", text):
        start, end = (int(match[group]) * 60 + int(match[group + 1]) for group in (1, 3))
        if start != end:
            return start, end
    raise ValueError("use two different times, such as 22:00-07:00")


def _check_quiet_hours(text: str) -> None:
    if text:
        parse_quiet_hours(text)


@record(kw_only=True)
class NotifySettings:
    """The `[notify]` settings, which determine where the user is notified."""

    urls: str = define_setting(
        "", "Apprise or webhook URLs, separated by spaces, that get notifications", is_secret=True
    )
    quiet_hours: str = define_setting(
        "", "when only critical notifications are sent, such as 22:00-07:00", _check_quiet_hours
    )


@record(kw_only=True)
class PingSettings:
    """The `[ping]` settings, with which an outside monitor notices that this machine has died."""

    success: str = define_setting(
        "", "URL of a monitor to call after each successful tick", check_url, is_secret=True
    )


@record(kw_only=True)
class TelegramSettings:
    """The `[telegram]` settings, which `peer channel add telegram` fills in."""

    chat: str = define_setting(
        "", "id of the only chat that the bot accepts; empty disables the bot"
    )
    token: str = define_setting(
        "TELEGRAM_TOKEN", "environment variable or file that holds the bot's token"
    )
    url: str = define_setting("https://api.telegram.org", "base URL of the Telegram API", check_url)


@record(kw_only=True)
class DiscordSettings:
    """The `[discord]` settings, which `peer channel add discord` fills in."""

    user: str = define_setting(
        "", "id of the only user whom the bot accepts; empty disables the bot"
    )
    token: str = define_setting(
        "DISCORD_TOKEN", "environment variable or file that holds the bot's token"
    )
    url: str = define_setting(
        "https://discord.com/api/v10", "base URL of the Discord API", check_url
    )


NOTIFY = Section("notify", NotifySettings, hosted_values={"urls": ""})
PING = Section("ping", PingSettings, hosted_values={"success": ""})
TELEGRAM = Section("telegram", TelegramSettings, hosted_values={"chat": ""})
DISCORD = Section("discord", DiscordSettings, hosted_values={"user": ""})
USER_SETTINGS = {"telegram": "telegram.chat", "discord": "discord.user"}  # By service.


def get_bot_settings(settings: Settings, service: str) -> TelegramSettings | DiscordSettings:
    """Return the section of the service `telegram` or `discord`."""
    return settings[TELEGRAM] if service == "telegram" else settings[DISCORD]


def has_bot(settings: Settings) -> bool:
    """Return whether the settings name a bot, without reading its token."""
    return bool(settings[TELEGRAM].chat or settings[DISCORD].user)


def list_token_sources(settings: Settings) -> list[str]:
    """Return the variables or files that hold the bots' tokens, which are hidden from agents."""
    return [settings[TELEGRAM].token, settings[DISCORD].token]
