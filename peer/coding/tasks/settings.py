"""The settings of task methods. The section `[work]` belongs to the engines."""

from __future__ import annotations

from peer.home.config.setting_sections import (
    CommandSection,
)

CUSTOM_METHODS = CommandSection(
    "methods", "command that runs tasks of this method; it receives the task as JSON on stdin"
)
