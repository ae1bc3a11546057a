"""What a home notes of itself, and what it finds odd."""

from __future__ import annotations

from typing import NamedTuple

from peer.storage import outages, statistics
from peer.storage.health_issues import StoredHealthIssue
from peer.storage.notices import NoticeLevel, StoredNotice
from peer.storage.outages import Outage
from soma_protocol.errors import RuleError
from tests.support.homes._base import HomeOwner, ReadableHome, _get_home, _read_records, _read_rows


class QuarantineRow(NamedTuple):
    """Bytes that a home set aside for a rule; `digest` is that of all, `data` may be less."""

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
    """That `about` did something of this kind under the key `by`."""

    about: str
    kind: str
    by: str
    data: bytes


def get_epoch(owner: HomeOwner) -> str:
    """Its epoch."""
    return _get_home(owner).state.epoch


def get_earlier_epochs(owner: HomeOwner) -> tuple[str, ...]:
    """Those that are over, oldest first."""
    return _get_home(owner).state.earlier_epochs


def get_text(owner: HomeOwner, name: str) -> str | None:
    """What it noted under a name, as text."""
    return _get_home(owner).state.get_text(name)


def get_int(owner: HomeOwner, name: str) -> int:
    """What it noted under a name; 0 where that is nothing."""
    return _get_home(owner).state.get_int(name)


def list_key_suffixes(owner: HomeOwner, prefix: str) -> list[str]:
    """What follows a prefix in the names under which it noted something."""
    return _get_home(owner).state.list_suffixes(prefix)


def list_keys(owner: ReadableHome) -> list[str]:
    """All names under which it noted something."""
    return [name for (name,) in _read_rows(owner, "SELECT name FROM self")]


def set_value(owner: HomeOwner, name: str, value: str | int | bytes | None) -> None:
    """Let it note this under a name; None: nothing any more."""
    home = _get_home(owner)
    with home.db.atomic():
        if value is None:
            home.state.delete(name)
        else:
            home.state.put(name, value)


def get_pause_reason(owner: ReadableHome) -> str | None:
    """Why it does nothing until a person has looked at it; None: it goes on."""
    for (why,) in _read_rows(owner, "SELECT value FROM self WHERE name = 'paused'"):
        return str(why)
    return None


def pause_peer(owner: HomeOwner, reason: str) -> None:
    """Let it do nothing for this reason."""
    set_value(owner, "paused", reason)


def list_notices(owner: HomeOwner) -> list[StoredNotice]:
    """What a person should know, oldest first."""
    return _get_home(owner).notices.list_open()


def get_notice_history(owner: ReadableHome) -> dict[str, bool]:
    """The keys of whatever a person was told, and whether it is over."""
    return dict(_read_rows(owner, "SELECT key, resolved IS NOT NULL FROM concern"))


def open_notice(
    owner: HomeOwner, key: str, level: NoticeLevel, text: str, fix: str, now_ms: int = 1
) -> None:
    """Let it tell a person something."""
    with _get_home(owner).db.atomic():
        _get_home(owner).notices.open(key, level, text, fix, now_ms)


def resolve_notice(owner: HomeOwner, key: str, now_ms: int = 1) -> None:
    """The cause of that is gone."""
    with _get_home(owner).db.atomic():
        _get_home(owner).notices.resolve(key, now_ms)


def list_quarantined(owner: ReadableHome) -> list[QuarantineRow]:
    """What it refused, oldest first."""
    return _read_records(owner, QuarantineRow, "quarantine", "ORDER BY n")


def list_proofs(owner: ReadableHome, kind: str | None = None) -> list[EvidenceRow]:
    """What it can prove of somebody's double dealing."""
    found = _read_records(owner, EvidenceRow, "evidence", "ORDER BY at, about, kind, by")
    return [proof for proof in found if kind in (None, proof.kind)]


def add_proof(owner: HomeOwner, offender: str, kind: str, key: str, now_ms: int) -> None:
    """Let it have a proof that somebody did something of this kind under the key `by`."""
    with _get_home(owner).db.atomic():
        _get_home(owner).misbehaviour.add(offender, kind, key, b"proof", now_ms)


def list_health_issues(owner: HomeOwner) -> list[StoredHealthIssue]:
    """What it found wrong with itself, and is so still."""
    return _get_home(owner).health_issues.list_all()


def get_age_days(owner: HomeOwner) -> int:
    """How old it is, by its own count."""
    return _get_home(owner).state.age_days


def get_counter(owner: HomeOwner, name: str) -> int:
    """How often something happened in all its life."""
    return statistics.get_counter(_get_home(owner).state, name)


def get_outage(owner: HomeOwner) -> Outage | None:
    """Since when its share is away, and why; None: it is there."""
    return outages.get_outage(_get_home(owner).state)


def record_outage(owner: HomeOwner, now_ms: int, error: str, *, reported: bool) -> None:
    """Its share is away since then."""
    with _get_home(owner).db.atomic():
        outages.record_outage(_get_home(owner).state, now_ms, error, reported=reported)


def update_notice(
    owner: HomeOwner, key: str, level: NoticeLevel, text: str, fix: str, now_ms: int
) -> None:
    """What it tells a person under a key is this from now on."""
    with _get_home(owner).db.atomic():
        _get_home(owner).notices.open_or_update(key, level, text, fix, now_ms)


def quarantine_file(owner: HomeOwner, file: str, data: bytes, rule: RuleError, author: str) -> None:
    """Let it have refused a file of somebody."""
    with _get_home(owner).db.atomic():
        _get_home(owner).quarantine.add(file, data, rule, 1, author)


def list_incomplete_files(owner: ReadableHome) -> list[str]:
    """The files that it could not read once, and gives another tick."""
    return [file for (file,) in _read_rows(owner, "SELECT file FROM unripe")]
