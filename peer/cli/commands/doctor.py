"""`peer doctor`: what is wrong, and how to mend it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.where import Where
from protocol.errors import HomeError, NotFoundError, UsageError

if TYPE_CHECKING:
    from peer.health.findings import Finding, Mended

ROUNDS_MAX = 3
MARKS = {"ok": "ok  ", "warn": "look", "bad": "BAD "}


@click.command(
    epilog=output.examples(
        "peer doctor", "peer doctor --as core --json", "peer doctor --fix --dry-run"
    )
)
@click.option("--fix", is_flag=True, help="Fix what can safely be fixed, and check again")
@click.option("--dry-run", is_flag=True, help="With --fix: only show what it would fix")
@common
def command(where: Where, fix: bool, dry_run: bool) -> None:
    """Check the shared folder, permissions, keys, database, clock, packages and Python.

    It says how to fix what is wrong. --fix does so where that is safe: permissions of the home,
    your own files in the shared folder, leftovers of a killed process. It exits with 0 if nothing
    is wrong, 5 if the shared folder is, else 1.
    """
    from peer.health.findings import mend

    if dry_run and not fix:
        raise UsageError("--dry-run belongs to --fix; without that, nothing is changed anyway")
    found = _examine(where)
    mended: list[Mended] = []
    for _ in range(ROUNDS_MAX if fix and not dry_run else 0):
        # Where one thing is mended, others can be looked at.
        done = [one for one in mend(found) if one not in mended]
        mended += done
        found = _examine(where) if done else found
    from peer.health.doctor import worst_exit

    code = worst_exit(found)
    value: dict[str, Any] = {"ok": code == 0, "checks": [_row(finding) for finding in found]}
    if fix:
        value["mended"] = [one._asdict() for one in mended]
    output.answer(where, value, lambda: _lines(found, mended, fix))
    raise click.exceptions.Exit(code)


def _examine(where: Where) -> list[Finding]:
    from peer.connect.doctor import check_connections
    from peer.core.clock import SystemClock
    from peer.health.doctor import examine

    faults: list[HomeError] = []
    try:
        mine = where.identities(faults)
    except NotFoundError:
        if where.name_typed:
            raise
        mine = []  # a machine that nobody has set up yet can be looked at too
    names = {name for _, identity in mine for name in (identity.name, identity.address)}
    return [*examine(where.home, mine, SystemClock(), faults), *check_connections(names)]


def _row(finding: Finding) -> dict[str, Any]:
    return {
        "check": finding.check, "level": finding.level, "text": finding.text, "mend": finding.mend,
        "safe": finding.fix is not None,
    }  # fmt: skip


def _lines(found: list[Finding], mended: list[Mended], fix: bool) -> Iterator[str]:
    widest = max(len(finding.check) for finding in found)
    colours = {"ok": output.good, "warn": output.bold, "bad": output.bad}
    for check, text, error in mended:
        said = f"could not be fixed: {error}" if error else "fixed"
        mark = (output.bad if error else output.good)("fix ")
        yield f"{mark}  {check.ljust(widest)}  {output.line(f'{text}: {said}')}"
    for check, level, text, mend, _, safe in found:
        yield f"{colours[level](MARKS[level])}  {check.ljust(widest)}  {output.line(text)}"
        if mend:
            yield f"{' ' * (widest + 8)}→ {output.line(mend)}"
        if safe and not mended:
            would = "--fix would do this" if fix else "`peer doctor --fix` does this"
            yield f"{' ' * (widest + 8)}→ {would}"
    wrong = sum(finding.level == "bad" for finding in found)
    looks = sum(finding.level == "warn" for finding in found)
    but = f", but {output.counted(looks, 'thing is', 'things are')} worth a look" if looks else ""
    yield f"{output.counted(wrong, 'thing')} to fix" if wrong else f"Everything is fine{but}"
