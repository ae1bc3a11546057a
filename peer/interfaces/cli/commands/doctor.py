"""`peer doctor`: diagnose and fix problems with a home and its shared folder."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any

import click

from peer.agents.readiness import check_hosted_agents, check_standbys
from peer.engines.readiness import check_agents
from peer.engines.sandbox.doctor import check_sandbox
from peer.home.agent_facts import find_host_folder
from peer.home.caller import Caller, require_user
from peer.home.clock import SystemClock
from peer.home.extension_points import list_hooks
from peer.home.findings import Finding, FixResult, apply_fixes
from peer.home.text import format_count
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.formatting import output
from peer.interfaces.installation.uninstall import plan_uninstall
from peer.service.doctor.checks import run_diagnostics
from peer.service.hooks import ServiceHooks
from soma_protocol.errors import HomeError, NotFoundError

SEVERITY_LABELS = {"ok": "ok  ", "warn": "warn", "critical": "FAIL"}


@click.command(
    cls=PeerCommand,
    callers=("agent",),
    examples=["peer doctor", "peer doctor --as core --json", "peer doctor --fix"],
)
@click.option("--fix", is_flag=True, help="Fix what can safely be fixed, and check again")
def command(invocation: Invocation, fix: bool) -> None:
    """Check the shared folder, permissions, keys, database, clock and installed commands.

    Exits with 5 for a problem with the shared folder, and 1 for any other.

    Note: Each problem is shown with its fix. --fix corrects the permissions of the home, and the
    parts that `peer setup` installs.
    """
    fix_results: list[FixResult] = []
    if fix:
        require_user(Caller(), "use --fix")
        fix_results = apply_fixes(_run_checks(invocation))
    findings = _run_checks(invocation)
    code = max((finding.exit_code for finding in findings), default=0)
    is_set_up = bool(plan_uninstall(os.path.abspath(invocation.home), purge=False))
    value: dict[str, Any] = {
        "ok": code == 0,
        "set_up": is_set_up,
        "checks": [_finding_to_json(finding) for finding in findings],
    }
    if fix:
        value["fixes"] = [result._asdict() for result in fix_results]
    output.print_result(
        invocation, value, lambda: _format_findings(findings, fix_results, is_set_up)
    )
    raise click.exceptions.Exit(code)


def _run_checks(invocation: Invocation) -> list[Finding]:
    """Run the diagnostics of the core and of the extensions for the selected peers."""
    errors: list[HomeError] = []
    try:
        identities = invocation.identities(errors)
    except NotFoundError:
        if invocation.is_name_explicit:
            raise
        identities = []  # A machine without any peer can still be checked.
    findings = run_diagnostics(invocation.home, identities, SystemClock(), errors)
    findings += check_sandbox([entry for entry in identities if not find_host_folder(entry[0])])
    findings += check_agents(identities)
    findings += check_hosted_agents(identities)
    findings += check_standbys(identities)
    for hooks in list_hooks(ServiceHooks):
        findings += hooks.diagnose(invocation.home, identities)
    return findings


def _finding_to_json(finding: Finding) -> dict[str, Any]:
    return {
        "check": finding.check,
        "severity": finding.severity,
        "text": finding.text,
        "remedy": finding.remedy,
        "fixable": finding.fix is not None,
    }


def _format_findings(
    findings: list[Finding], fix_results: list[FixResult], is_set_up: bool
) -> Iterator[str]:
    """Yield the applied fixes, each finding with its remedy, and a summary."""
    name_width = max(len(finding.check) for finding in findings)
    colours = {"ok": output.style_success, "warn": output.bold, "critical": output.style_error}
    for check, text, error in fix_results:
        outcome = f"could not be fixed: {error}" if error else "fixed"
        mark = (output.style_error if error else output.style_success)("fix ")
        yield f"{mark}  {check.ljust(name_width)}  {output.sanitize_line(f'{text}: {outcome}')}"
    for check, severity, text, remedy, _, repair in findings:
        yield (
            f"{colours[severity](SEVERITY_LABELS[severity])}  {check.ljust(name_width)}  "
            f"{output.sanitize_line(text)}"
        )
        if remedy:
            yield f"{' ' * (name_width + 8)}→ {output.sanitize_line(remedy)}"
        if repair and not fix_results and "--fix" not in remedy:
            yield f"{' ' * (name_width + 8)}→ `peer doctor --fix` applies this fix"
    problems = sum(finding.severity == "critical" for finding in findings)
    warnings = sum(finding.severity == "warn" for finding in findings)
    if problems:
        yield f"{format_count(problems, 'problem')} to fix"
    elif not is_set_up:
        yield "Not set up: no service, schedule or connected agent; run `peer setup`"
    elif warnings:
        yield f"{format_count(warnings, 'warning')} to read"
    else:
        yield "Everything is fine"
