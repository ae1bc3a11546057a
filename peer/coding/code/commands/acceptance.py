"""Show the findings of the gate, and ask the user about them or print the accepting command."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress

import click

from peer.coding.code.merging.diff import read_file_diff
from peer.coding.code.merging.gate import list_findings
from peer.coding.code.merging.merge import select_tasks
from peer.coding.code.results import refresh_results
from peer.coding.code.views.diff import format_patches
from peer.coding.tasks.formatting.findings import (
    format_accept_command,
    format_findings,
    format_task_command,
)
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.lifecycle.evidence import list_changed_tests
from peer.coding.tasks.operations.task import accept_results
from peer.coding.tasks.policy.acceptance import Finding, encode_path, record_shown
from peer.coding.tasks.storage.store import TaskStore
from peer.home.caller import get_agent_name
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.interfaces.formatting import output
from peer.platform.terminal import is_terminal
from soma_protocol.errors import SomaError

_MAX_PREVIEW_LINES = 40
_MAX_PREVIEW_CHARS = 4_000


def ask_about_findings(
    peer: LocalPeer, ids: Sequence[str], into: str = "", *, pull_request: bool = False
) -> None:
    """At a terminal, ask about each finding that would hold back a merge of some tasks.

    The first refusal ends the questions. The tasks before it stay accepted.
    """
    if not (is_terminal(sys.stdin) and is_terminal(sys.stderr)) or get_agent_name(peer.caller):
        return
    refresh_results(peer)
    if pull_request:
        from peer.coding.forge.pull_requests.selection import select_pull_requests

        selections, _ = select_pull_requests(peer, ids)
        tasks = [task for _, members in selections for task in members if task.state == "done"]
    else:
        tasks = [task for task in select_tasks(peer, ids, into)[0] if task.code.landed]
    for task in tasks:
        findings = []
        with suppress(SomaError):  # The merge reports the error.
            findings = list_findings(peer, [task])
        if not (shown := [finding for finding in findings if not finding.is_accepted]):
            continue
        title = output.sanitize_line(one_line(task.text, 70))
        click.echo(output.bold(f"{task.id[:8]}  {title}"), err=True)
        if not all(_confirm_finding(peer, finding) for finding in shown):
            return
        paths = [encode_path(finding.path) for finding in shown if finding.path]
        accept_results(peer, [task.id], paths, shown=[finding.digest for finding in shown])


def _confirm_finding(peer: LocalPeer, finding: Finding) -> bool:
    if not finding.path:
        if paths := list_changed_tests(peer.home[TaskStore].get(finding.task)):
            names = output.sanitize_line(format_paths(paths))
            output.print_line(f"Changed tests or their setup: {names}", err=True)
        return click.confirm(f"Evidence: {finding.description}. Accept?", err=True)
    lines = list(
        format_patches(read_file_diff(peer, peer.home[TaskStore].get(finding.task), finding.path))
    )
    if len(lines) > _MAX_PREVIEW_LINES or sum(map(len, lines)) > _MAX_PREVIEW_CHARS:
        command = format_task_command("diff", [finding.task], [finding.path])
        lines = [lines[0], "the change is long; read it with:", command]
    click.echo("\n".join(lines).rstrip(), err=True)
    return click.confirm(f"This file {finding.description}. Accept?", err=True)


def print_refusal(peer: LocalPeer, findings: Sequence[Finding]) -> None:
    """Print findings and the command that accepts exactly these, on stderr."""
    record_shown(peer, {finding.task for finding in findings}, findings)
    for line in (*format_findings(findings), *format_accept_command(findings)):
        click.echo(line, err=True)
