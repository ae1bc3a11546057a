"""`peer doctor`: what is wrong, and how to mend it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output
from soma_protocol.errors import HomeError, NotFoundError, UsageError

if TYPE_CHECKING:
    from peer.health.doctor.findings import Finding, FixResult

MAX_FIX_ROUNDS = 3
LEVEL_LABELS = {"ok": "ok  ", "warn": "look", "bad": "BAD "}


@click.command(
    epilog=output.format_examples(
        "peer doctor", "peer doctor --as core --json", "peer doctor --fix --dry-run"
    )
)
@click.option("--fix", is_flag=True, help="Fix what can safely be fixed, and check again")
@click.option("--dry-run", is_flag=True, help="With --fix: only show what it would fix")
@common_options
def command(invocation: Invocation, fix: bool, dry_run: bool) -> None:
    """Check the shared folder, permissions, keys, database, clock, packages and Python.

    It says how to fix what is wrong. --fix does so where that is safe: permissions of the home,
    your own files in the shared folder, leftovers of a killed process. It exits with 0 if nothing
    is wrong, 5 if the shared folder is, else 1.
    """
    from peer.health.doctor.findings import apply_fixes

    if dry_run and not fix:
        raise UsageError("--dry-run belongs to --fix; without that, nothing is changed anyway")
    found = _run_checks(invocation)
    mended: list[FixResult] = []
    for _ in range(MAX_FIX_ROUNDS if fix and not dry_run else 0):
        # Where one thing is mended, others can be looked at.
        done = [one for one in apply_fixes(found) if one not in mended]
        mended += done
        found = _run_checks(invocation) if done else found
    from peer.health.doctor.checks import get_exit_code

    code = get_exit_code(found)
    value: dict[str, Any] = {
        "ok": code == 0,
        "checks": [_finding_to_json(finding) for finding in found],
    }
    if fix:
        value["mended"] = [one._asdict() for one in mended]
    output.print_result(invocation, value, lambda: _format_findings(found, mended, fix))
    raise click.exceptions.Exit(code)


def _run_checks(invocation: Invocation) -> list[Finding]:
    from peer.core.clock import SystemClock
    from peer.health.doctor.checks import run_diagnostics
    from peer.integrations.agents.doctor import check_connections

    faults: list[HomeError] = []
    try:
        mine = invocation.identities(faults)
    except NotFoundError:
        if invocation.is_name_explicit:
            raise
        mine = []  # a machine that nobody has set up yet can be looked at too
    names = {name for _, identity in mine for name in (identity.name, identity.address)}
    return [
        *run_diagnostics(invocation.home, mine, SystemClock(), faults),
        *check_connections(names),
    ]


def _finding_to_json(finding: Finding) -> dict[str, Any]:
    return {
        "check": finding.check,
        "level": finding.level,
        "text": finding.text,
        "mend": finding.mend,
        "safe": finding.fix is not None,
    }


def _format_findings(
    findings: list[Finding], fix_results: list[FixResult], fix: bool
) -> Iterator[str]:
    widest = max(len(finding.check) for finding in findings)
    colours = {"ok": output.style_success, "warn": output.bold, "bad": output.style_error}
    for check, text, error in fix_results:
        said = f"could not be fixed: {error}" if error else "fixed"
        mark = (output.style_error if error else output.style_success)("fix ")
        yield f"{mark}  {check.ljust(widest)}  {output.sanitize_line(f'{text}: {said}')}"
    for check, level, text, mend, _, safe in findings:
        yield f"{colours[level](LEVEL_LABELS[level])}  {check.ljust(widest)}  {output.sanitize_line(text)}"
        if mend:
            yield f"{' ' * (widest + 8)}→ {output.sanitize_line(mend)}"
        if safe and not fix_results:
            would = "--fix would do this" if fix else "`peer doctor --fix` does this"
            yield f"{' ' * (widest + 8)}→ {would}"
    wrong = sum(finding.level == "bad" for finding in findings)
    looks = sum(finding.level == "warn" for finding in findings)
    but = (
        f", but {output.format_count(looks, 'thing is', 'things are')} worth a look"
        if looks
        else ""
    )
    yield f"{output.format_count(wrong, 'thing')} to fix" if wrong else f"Everything is fine{but}"
