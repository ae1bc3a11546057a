"""What a home notes of itself, and what it finds odd."""

from __future__ import annotations

from typing import NamedTuple

from peer.storage import outages, statistics
from peer.storage.concerns import Concern, Level
from peer.storage.outages import Outage
from peer.storage.troubles import Lasting
from protocol.errors import RuleError
from tests.homes._base import Readable, Whose, _home, _read, _rows


class Refused(NamedTuple):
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


class Proof(NamedTuple):
    """That `about` did something of this kind under the key `by`."""

    about: str
    kind: str
    by: str
    data: bytes


def epoch(whose: Whose) -> str:
    """Its epoch."""
    return _home(whose).state.epoch


def earlier_epochs(whose: Whose) -> tuple[str, ...]:
    """Those that are over, oldest first."""
    return _home(whose).state.earlier_epochs


def value(whose: Whose, name: str) -> str | None:
    """What it noted under a name, as text."""
    return _home(whose).state.text(name)


def number(whose: Whose, name: str) -> int:
    """What it noted under a name; 0 where that is nothing."""
    return _home(whose).state.number(name)


def noted(whose: Whose, prefix: str) -> list[str]:
    """What follows a prefix in the names under which it noted something."""
    return _home(whose).state.flags(prefix)


def noted_names(whose: Readable) -> list[str]:
    """All names under which it noted something."""
    return [name for (name,) in _read(whose, "SELECT name FROM self")]


def note(whose: Whose, name: str, what: str | int | bytes | None) -> None:
    """Let it note this under a name; None: nothing any more."""
    home = _home(whose)
    with home.db.part():
        if what is None:
            home.state.forget(name)
        else:
            home.state.put(name, what)


def paused(whose: Readable) -> str | None:
    """Why it does nothing until a person has looked at it; None: it goes on."""
    for (why,) in _read(whose, "SELECT value FROM self WHERE name = 'paused'"):
        return str(why)
    return None


def pause(whose: Whose, why: str) -> None:
    """Let it do nothing for this reason."""
    note(whose, "paused", why)


def concerns(whose: Whose) -> list[Concern]:
    """What a person should know, oldest first."""
    return _home(whose).concerns.all()


def ever_told(whose: Readable) -> dict[str, bool]:
    """The keys of whatever a person was told, and whether it is over."""
    return dict(_read(whose, "SELECT key, resolved IS NOT NULL FROM concern"))


def concern(whose: Whose, key: str, level: Level, text: str, mend: str, at: int = 1) -> None:
    """Let it tell a person something."""
    with _home(whose).db.part():
        _home(whose).concerns.open(key, level, text, mend, at)


def resolve(whose: Whose, key: str, at: int = 1) -> None:
    """The cause of that is gone."""
    with _home(whose).db.part():
        _home(whose).concerns.resolve(key, at)


def quarantined(whose: Readable) -> list[Refused]:
    """What it refused, oldest first."""
    return _rows(whose, Refused, "quarantine", "ORDER BY n")


def proofs(whose: Readable, kind: str | None = None) -> list[Proof]:
    """What it can prove of somebody's double dealing."""
    found = _rows(whose, Proof, "evidence", "ORDER BY at, about, kind, by")
    return [proof for proof in found if kind in (None, proof.kind)]


def prove(whose: Whose, about: str, kind: str, by: str, at: int) -> None:
    """Let it have a proof that somebody did something of this kind under the key `by`."""
    with _home(whose).db.part():
        _home(whose).proofs.add(about, kind, by, b"proof", at)


def troubles(whose: Whose) -> list[Lasting]:
    """What it found wrong with itself, and is so still."""
    return _home(whose).troubles.all()


def days_lived(whose: Whose) -> int:
    """How old it is, by its own count."""
    return _home(whose).state.days_lived


def counted(whose: Whose, name: str) -> int:
    """How often something happened in all its life."""
    return statistics.total(_home(whose).state, name)


def outage(whose: Whose) -> Outage | None:
    """Since when its share is away, and why; None: it is there."""
    return outages.current(_home(whose).state)


def begin_outage(whose: Whose, at: int, fault: str, *, told: bool) -> None:
    """Its share is away since then."""
    with _home(whose).db.part():
        outages.begin(_home(whose).state, at, fault, told=told)


def reword(whose: Whose, key: str, level: Level, text: str, mend: str, at: int) -> None:
    """What it tells a person under a key is this from now on."""
    with _home(whose).db.part():
        _home(whose).concerns.renew(key, level, text, mend, at)


def set_aside(whose: Whose, file: str, data: bytes, rule: RuleError, author: str) -> None:
    """Let it have refused a file of somebody."""
    with _home(whose).db.part():
        _home(whose).quarantine.add(file, data, rule, 1, author)


def unripe(whose: Readable) -> list[str]:
    """The files that it could not read once, and gives another tick."""
    return [file for (file,) in _read(whose, "SELECT file FROM unripe")]
