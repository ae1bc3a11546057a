"""Convert the renamed settings of version 0.4, and take out the removed ones."""

from __future__ import annotations

from peer.service.migration.steps.stored_peer import Json, StoredPeer

_WAKES_PER_DAY = 300  # The default of both versions.
_REMOVED_SECTIONS = ("answer", "brain", "log", "mentor", "metrics", "repositories")
_REMOVED_KEYS = {
    "checks": ("command", "disk_critical_percent", "disk_free_mib", "missed_ticks", "timeout_s"),
    "memory": ("feedback",),
    "messages": ("expires_days",),
    "ping": ("failure", "start", "timeout_s"),
    "schedule": ("active_hours", "spread_s"),
    "sessions": ("max_wake_depth", "wakes_per_hour"),
    "work": ("routing",),
}


def convert_settings(peer: StoredPeer) -> None:
    """Convert a peer's settings, and name those that are gone."""
    settings = peer.settings
    for section in (settings.get("api", {}), *settings.get("providers", {}).values()):
        _rename(section, "shape", "format")
    _rename(settings.get("work", {}), "full", "trusted_squads")
    if url := settings.pop("report", {}).get("url"):
        notify = settings.setdefault("notify", {})
        notify["urls"] = f"{notify.get('urls', '')} {url}".strip()
    _convert_memory(settings.get("memory", {}))
    _convert_sessions(settings.get("sessions", {}))
    removed = [f"{name}.{key}" for name in _REMOVED_SECTIONS for key in settings.pop(name, {})]
    for name, keys in _REMOVED_KEYS.items():
        section = settings.get(name, {})
        removed += [f"{name}.{key}" for key in keys if section.pop(key, None) is not None]
    if removed:
        peer.notes.append(f"These settings are gone: {', '.join(removed)}. See CHANGELOG.md.")


def _rename(section: Json, old: str, new: str) -> None:
    if old in section:
        section.setdefault(new, section.pop(old))


def _convert_memory(memory: Json) -> None:
    if memory.pop("semantic", "") == "no" and memory.get("inject") != "no":
        memory["inject"] = "words"
    if memory.get("learn") == "with-guests":
        memory["learn"] = "yes"


def _convert_sessions(sessions: Json) -> None:
    if sessions.pop("wake_unattended", "") == "yes" and sessions.get("wake") != "no":
        sessions["wake"] = "always"
    hourly, daily = sessions.get("wakes_per_hour"), sessions.get("wakes_per_day", _WAKES_PER_DAY)
    if isinstance(hourly, int) and isinstance(daily, int) and 24 * hourly < daily:
        sessions["wakes_per_day"] = 24 * hourly
