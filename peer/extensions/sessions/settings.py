"""The settings of open sessions."""

from __future__ import annotations

from peer.kernel.base.config.setting_checks import (
    in_range,
)
from peer.kernel.base.config.setting_sections import (
    Section,
    define_setting,
    define_switch,
)
from soma_protocol.records import record


@record(kw_only=True)
class SessionSettings:
    """The `[sessions]` settings for publishing and waking the open sessions of agent programs."""

    publish: str = define_switch("yes", "no keeps sessions and their repositories from other peers")
    wake: str = define_switch("yes", "no stops messages from starting or continuing a turn")
    wake_unattended: str = define_switch(
        "no", "yes also wakes sessions that bypass permission prompts"
    )
    wakes_per_hour: int = define_setting(
        60, "maximum number of wake-ups per hour, for all sessions", in_range(0, 10_000)
    )
    wakes_per_day: int = define_setting(
        300, "maximum number of wake-ups per day, for all sessions", in_range(0, 100_000)
    )
    max_wake_depth: int = define_setting(
        50,
        "maximum number of times that agents wake each other without a user's prompt",
        in_range(0, 10_000),
    )


SESSIONS = Section("sessions", SessionSettings)
