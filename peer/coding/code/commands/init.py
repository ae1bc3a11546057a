"""`peer task init`: try a repository's setup and check, and write `.peer.toml`."""

from __future__ import annotations

from collections.abc import Iterator

import click

from peer.coding.code.submission.initialize import Initialization, Initializer
from peer.coding.tasks.cli.start import is_interactive
from peer.coding.tasks.commands.task import group
from peer.coding.tasks.lifecycle.baselines import DRAFT_HINT, DRAFT_QUESTION
from peer.engines.omissions import format_omissions
from peer.home.local_peer import LocalPeer
from peer.home.text import format_count
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.progress import Progress
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_quoted_text

_OUTPUT_LINES = 25
_OUTCOMES = {
    "passed": (0, "The commands passed"),
    "builds_only": (0, "The commands passed, but some code builds only"),
    "unchecked": (1, "The commands passed, but also on broken code"),
    "failed": (1, "The commands failed"),
    "no_check": (1, "There is nothing to try"),
    "not_tried": (6, "The commands could not be fully tried on this machine"),
}
_CHANGES = {"created": "Wrote", "extended": "Added the commands to", "unchanged": "Did not change"}


@group.command("init", examples=["peer task init", "peer task init --draft ~/code/shop"])
@click.argument(
    "directory", metavar="[DIR]", default=".", type=click.Path(exists=True, file_okay=False)
)
@click.option("--draft", is_flag=True, help="Have an agent write the commands")
@click.option("--engine", default="", metavar="E", help="Agent program that writes the draft")
def initialize(invocation: Invocation, directory: str, draft: bool, engine: str) -> None:
    """Try a repository's setup and check, and write .peer.toml.

    Tasks use the file once you commit it. The exit code is 1 if the commands fail, miss a
    deliberate break or are absent, and 6 if this machine lacks a program, a registry, the sandbox
    or an approval.

    Note: The commands in the file, or else detected ones, run in the sandbox on your last commit,
    and again with each main package broken. Detected commands are written even if they fail. An
    agent's draft is written only if it passes and notices each break.
    """
    peer = invocation.open_context()
    result = _run_initializer(peer, directory, engine, draft=draft, asks=is_interactive(invocation))
    shown = () if is_interactive(invocation) else _format_trial(result)
    output.print_committed(invocation, _to_json(result), lambda: [*shown, *_format_change(result)])
    if code := _OUTCOMES[result.trial.outcome][0]:
        raise click.exceptions.Exit(code)


def _run_initializer(
    peer: LocalPeer, directory: str, engine: str, *, draft: bool, asks: bool
) -> Initialization:
    """Try, draft and write the commands. With `asks`, show each trial and let the user decide."""

    def show_progress(line: str) -> None:
        if line.startswith("--- "):
            progress.clear()
            click.echo(output.dim(output.sanitize_line(line)), err=True)
        elif line.strip():
            progress.update(output.sanitize_line(click.unstyle(line)))

    def show_trial(result: Initialization) -> None:
        progress.clear()
        for line in _format_trial(result) if asks else ():
            output.print_line(line)

    with Progress() as progress:
        initializer = Initializer(peer, directory, show_progress)
        result = initializer.try_commands()
        if not draft:
            show_trial(result)
            draft = asks and _needs_draft(result) and click.confirm(DRAFT_QUESTION, True, err=True)
        if draft:
            result = initializer.draft_commands(result, engine)
            show_trial(result)
            needs_consent = asks and result.trial.is_acceptable
            if needs_consent and not click.confirm("Write this draft?", True, err=True):
                return result
    return initializer.save(result)


def _needs_draft(result: Initialization) -> bool:
    kinds = {omission.kind for omission in result.trial.omissions} - {"unmeasured"}
    return not result.draft and bool(kinds or result.trial.outcome != "passed")


def _to_json(result: Initialization) -> dict[str, object]:
    return {
        "path": result.path,
        "change": result.change,
        "detected": list(result.config.detected),
        "setup": result.config.setup,
        "check": result.config.check,
        "outcome": result.trial.outcome,
        "problems": list(result.trial.problems),
        "output": result.trial.output,
        "sandbox": result.trial.sandbox,
        "tests_passed": result.trial.tests_passed,
        "omissions": result.trial.omissions,
        "draft": result.draft or None,
        "commit_commands": list(result.commit_commands),
    }


def _format_trial(result: Initialization) -> Iterator[str]:
    trial, config = result.trial, result.config
    for line in click.unstyle(trial.output).splitlines()[-_OUTPUT_LINES:]:
        yield output.dim(f"    {output.sanitize_text(line)}")
    if config.detected:
        yield f"Detected {', '.join(config.detected)}"
    if result.draft:
        yield from format_quoted_text(result.draft.strip())
    for name, command in (("setup", config.setup), ("check", config.check)):
        if command and not result.draft:
            yield f"  {name}  {output.sanitize_line(command)}"
    confinement = "" if trial.sandbox in ("on", "") else " (without the sandbox)"
    yield output.bold(_OUTCOMES[trial.outcome][1] + confinement)
    for problem in trial.problems:
        yield f"  {output.sanitize_line(problem)}"
    if trial.tests_passed:
        yield f"  {format_count(trial.tests_passed, 'test')} passed"
    yield from (f"  {line}" for line in format_omissions(trial.omissions))


def _format_change(result: Initialization) -> Iterator[str]:
    """Yield the change to the file, and the next steps."""
    yield f"{_CHANGES[result.change]} {output.sanitize_line(result.path)}"
    if _needs_draft(result):
        yield f"To improve it, {DRAFT_HINT}."
    if result.draft and not result.trial.is_acceptable:
        yield "The draft is not accepted. Fix the cause and draft again, or copy and edit it."
    elif not result.trial.is_acceptable:
        yield "Or fix the cause or edit that file, then run this command again."
    if result.commit_commands and result.trial.outcome != "no_check":
        yield "Tasks ignore this version of the file until you commit it:"
        for command in result.commit_commands:
            yield f"    {output.sanitize_text(command)}"
