"""The settings of open sessions."""

from __future__ import annotations

from peer.home.config.setting_checks import (
    in_range,
    one_of,
)
from peer.home.config.setting_sections import (
    Section,
    define_setting,
    define_switch,
)
from soma_protocol.records import record


@record(kw_only=True)
class SessionSettings:
    """The `[sessions]` settings for publishing and waking the open sessions of agent programs."""

    publish: str = define_switch("yes", "no keeps sessions and their repositories from other peers")
    wake: str = define_setting(
        "yes",
        "no turns off wake-ups; always also wakes sessions that bypass permission prompts",
        one_of("no", "yes", "always"),
    )
    wakes_per_day: int = define_setting(
        300, "maximum number of wake-ups per day, for all sessions", in_range(0, 100_000)
    )


SESSIONS = Section("sessions", SessionSettings)
