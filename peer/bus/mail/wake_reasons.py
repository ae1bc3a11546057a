"""The codes by which a receipt reports why a message has woken no agent (SESS-8)."""

from __future__ import annotations

from typing import Literal

Reason = Literal[
    "untrusted",
    "charter",
    "disabled",
    "halted",
    "unattended",
    "unknown-mode",
    "hourly-limit",
    "daily-limit",
    "depth",
    "cannot-wake",
    "no-session",
    "offline",
    "left",
]
DESCRIPTIONS: dict[str, str] = {
    "untrusted": "the sender is not a trusted peer",
    "charter": "the charter restricts messages to agents",
    "disabled": "wake-ups are turned off",
    "halted": "the recipient is halted or not admitted",
    "unattended": "the session bypasses permission prompts",
    "unknown-mode": "it is unknown whether the session bypasses permission prompts",
    "hourly-limit": "the hourly limit of wake-ups was reached",
    "daily-limit": "the daily limit of wake-ups was reached",
    "depth": "agents have woken each other too many times without a user's prompt",
    "cannot-wake": "its agent program cannot be woken while it is idle",
    "no-session": "it lists no open session for this message",
    "offline": "it seems to be offline",
    "left": "it has left the network",
}
