"""Format the findings of results for a terminal. Their paths are untrusted, so they are escaped."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from peer.coding.tasks.policy.acceptance import GENERATED_REASONS, Finding, encode_path
from peer.interfaces.formatting import output
from peer.interfaces.formatting.hints import complete_hints
from peer.platform.shell import quote_argument

_COLUMNS = 80


def format_findings(findings: Sequence[Finding]) -> Iterator[str]:
    """Yield the accepted findings and then the others, each group under a heading."""
    for heading, is_accepted in (("accepted:", True), ("needs your acceptance:", False)):
        group = [finding for finding in findings if finding.is_accepted == is_accepted]
        if group:
            yield heading
        for finding in group:
            subject = f"  {finding.task[:8]}  {escape_path(finding.path) or 'evidence:'}"
            if len(line := f"{subject} {finding.description}") <= _COLUMNS:
                yield output.Verbatim(line)
            else:
                yield output.Verbatim(subject)
                yield from (f"{'':14}{reason}" for reason in finding.description.split("; "))


def format_accept_command(findings: Sequence[Finding]) -> Iterator[str]:
    """Yield the command that accepts the remaining findings, if there are any."""
    if remaining := [finding for finding in findings if not finding.is_accepted]:
        yield "to accept this after your review:"
        paths = [finding.path for finding in remaining if finding.path]
        yield format_task_command("accept", [finding.task for finding in remaining], paths)
    generated = [item for item in remaining if item.reason in GENERATED_REASONS]
    directories = {item.path.rpartition("/")[0] for item in generated} - {""}
    if options := [
        f" --path {quote_argument(f'{name}/*')}"
        for name in sorted(directories)
        if encode_path(name) == name and name.rpartition("/")[0] not in directories
    ]:
        yield "if these are generated files, accept them for later results too:"
        command = format_task_command("accept", [item.task for item in generated])
        yield output.Verbatim(command + "".join(options))


def format_task_command(verb: str, ids: Iterable[str], paths: Iterable[str] = ()) -> str:
    """Return an indented `peer task` command that can be pasted although paths are untrusted."""
    short_ids = " ".join(dict.fromkeys(task_id[:8] for task_id in ids))
    options = [f" --path {quote_argument(encode_path(path))}" for path in dict.fromkeys(paths)]
    return output.Verbatim(complete_hints(f"  peer task {verb} {short_ids}") + "".join(options))


def escape_path(path: str) -> str:
    """Return a path on one line, with control and invisible characters as visible codes."""
    return output.sanitize_text(path.replace("\n", "<0a>").replace("\t", "<09>"))
