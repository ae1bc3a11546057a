"""Read and modify a home's key-value state, notices, quarantine and health records."""

from __future__ import annotations

from typing import NamedTuple

from peer.storage import outages, statistics
from peer.storage.health_issues import StoredHealthIssue
from peer.storage.notices import NoticeLevel, StoredNotice
from peer.storage.outages import Outage
from soma_protocol.errors import RuleError
from tests.support.homes._base import HomeOwner, ReadableHome, _get_home, _read_records, _read_rows


class QuarantineRow(NamedTuple):
    """A row of the table `quarantine`. `digest` covers the whole file; `data` may be truncated."""

    n: int
    file: str
    digest: str
    author: str | None
    rule: str
    reason: str
    size: int
    data: bytes
    item: str | None
    times: int


class EvidenceRow(NamedTuple):
    """A proof of misbehaviour by the peer `about` with the key `by`."""

    about: str
    kind: str
    by: str
    data: bytes


def get_epoch(owner: HomeOwner) -> str:
    """Return the current epoch."""
    return _get_home(owner).state.epoch


def get_earlier_epochs(owner: HomeOwner) -> tuple[str, ...]:
    """Return the ended epochs, oldest first."""
    return _get_home(owner).state.earlier_epochs


def get_text(owner: HomeOwner, name: str) -> str | None:
    """Return the value of a key as text, or None."""
    return _get_home(owner).state.get_text(name)


def get_int(owner: HomeOwner, name: str) -> int:
    """Return the value of a key as an integer, or 0."""
    return _get_home(owner).state.get_int(name)


def list_key_suffixes(owner: HomeOwner, prefix: str) -> list[str]:
    """Return the remainders of all keys that start with a prefix."""
    return _get_home(owner).state.list_suffixes(prefix)


def list_keys(owner: ReadableHome) -> list[str]:
    """Return all keys of the key-value table."""
    return [name for (name,) in _read_rows(owner, "SELECT name FROM self")]


def set_value(owner: HomeOwner, name: str, value: str | int | bytes | None) -> None:
    """Set a key, or delete it if the value is None."""
    home = _get_home(owner)
    with home.db.atomic():
        if value is None:
            home.state.delete(name)
        else:
            home.state.put(name, value)


def get_pause_reason(owner: ReadableHome) -> str | None:
    """Return the reason why the peer paused itself, or None if it is running."""
    for (reason,) in _read_rows(owner, "SELECT value FROM self WHERE name = 'paused'"):
        return str(reason)
    return None


def pause_peer(owner: HomeOwner, reason: str) -> None:
    """Pause the peer with a reason."""
    set_value(owner, "paused", reason)


def list_notices(owner: HomeOwner) -> list[StoredNotice]:
    """Return the open notices, oldest first."""
    return _get_home(owner).notices.list_open()


def get_notice_history(owner: ReadableHome) -> dict[str, bool]:
    """Return whether each notice ever opened is resolved, by key."""
    return dict(_read_rows(owner, "SELECT key, resolved IS NOT NULL FROM concern"))


def open_notice(
    owner: HomeOwner, key: str, level: NoticeLevel, text: str, fix: str, now_ms: int = 1
) -> None:
    """Open a notice."""
    with _get_home(owner).db.atomic():
        _get_home(owner).notices.open(key, level, text, fix, now_ms)


def resolve_notice(owner: HomeOwner, key: str, now_ms: int = 1) -> None:
    """Resolve a notice."""
    with _get_home(owner).db.atomic():
        _get_home(owner).notices.resolve(key, now_ms)


def list_quarantined(owner: ReadableHome) -> list[QuarantineRow]:
    """Return the quarantine entries, oldest first."""
    return _read_records(owner, QuarantineRow, "quarantine", "ORDER BY n")


def list_proofs(owner: ReadableHome, kind: str | None = None) -> list[EvidenceRow]:
    """Return the proofs of misbehaviour, optionally of one kind."""
    proofs = _read_records(owner, EvidenceRow, "evidence", "ORDER BY at, about, kind, by")
    return [proof for proof in proofs if kind in (None, proof.kind)]


def add_proof(owner: HomeOwner, offender: str, kind: str, key: str, now_ms: int) -> None:
    """Store a dummy proof of misbehaviour."""
    with _get_home(owner).db.atomic():
        _get_home(owner).misbehaviour.add(offender, kind, key, b"proof", now_ms)


def list_health_issues(owner: HomeOwner) -> list[StoredHealthIssue]:
    """Return the ongoing health issues."""
    return _get_home(owner).health_issues.list_all()


def get_age_days(owner: HomeOwner) -> int:
    """Return the home's age in days."""
    return _get_home(owner).state.age_days


def get_counter(owner: HomeOwner, name: str) -> int:
    """Return a cumulative counter."""
    return statistics.get_counter(_get_home(owner).state, name)


def get_outage(owner: HomeOwner) -> Outage | None:
    """Return the ongoing outage of the shared folder, or None."""
    return outages.get_outage(_get_home(owner).state)


def record_outage(owner: HomeOwner, now_ms: int, error: str, *, reported: bool) -> None:
    """Record that the shared folder is unavailable."""
    with _get_home(owner).db.atomic():
        outages.record_outage(_get_home(owner).state, now_ms, error, reported=reported)


def update_notice(
    owner: HomeOwner, key: str, level: NoticeLevel, text: str, fix: str, now_ms: int
) -> None:
    """Open a notice, or replace the content of the open one."""
    with _get_home(owner).db.atomic():
        _get_home(owner).notices.open_or_update(key, level, text, fix, now_ms)


def quarantine_file(owner: HomeOwner, file: str, data: bytes, rule: RuleError, author: str) -> None:
    """Quarantine a file directly."""
    with _get_home(owner).db.atomic():
        _get_home(owner).quarantine.add(file, data, rule, 1, author)


def list_incomplete_files(owner: ReadableHome) -> list[str]:
    """Return the paths of the unparsable files that await a second read."""
    return [file for (file,) in _read_rows(owner, "SELECT file FROM unripe")]


def set_wake_depth(owner: HomeOwner, session_id: int, wake_depth: int) -> None:
    """Mark a session's turn as started by a message, or with 0 by its user."""
    home = _get_home(owner)
    with home.db.atomic():
        home.agent_sessions.update(session_id, {"wake_depth": wake_depth})
