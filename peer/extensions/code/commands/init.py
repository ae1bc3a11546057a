"""`peer task init`: try a repository's setup and check, and write `.peer.toml`."""

from __future__ import annotations

from collections.abc import Iterator

import click

from peer.extensions.code.submission.initialize import Initialization, initialize_repository
from peer.extensions.tasks.commands.task import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.progress import Progress
from peer.interfaces.formatting import output

_OUTPUT_LINES = 25
_OUTCOMES = {
    "passed": (0, "The commands passed"),
    "failed": (1, "The commands failed"),
    "no_check": (1, "There is nothing to try"),
    "not_tried": (6, "The commands could not be fully tried on this machine"),
}
_CHANGES = {"created": "Wrote", "extended": "Added the commands to", "unchanged": "Kept"}


@group.command("init", examples=["peer task init", "peer task init ~/code/shop"])
@click.argument(
    "directory", metavar="[DIR]", default=".", type=click.Path(exists=True, file_okay=False)
)
def initialize(invocation: Invocation, directory: str) -> None:
    """Try a repository's setup and check, and write .peer.toml.

    The detected commands run in the sandbox on your last commit. They are written even if they
    fail, so that you can correct them. If the file has commands already, those are tried and the
    file is kept. Tasks use the file once you have committed it.

    The exit code is 1 if the commands fail or there is no check, and 6 if this machine lacks a
    program, a registry, the sandbox or an approval.
    """
    peer = invocation.open_context()
    with Progress() as progress:

        def show_progress(line: str) -> None:
            if line.startswith("--- "):
                progress.clear()
                click.echo(output.dim(output.sanitize_line(line)), err=True)
            elif line.strip():
                progress.update(output.sanitize_line(click.unstyle(line)))

        result = initialize_repository(peer, directory, show_progress)
    output.print_committed(invocation, _to_json(result), lambda: _format_result(result))
    if code := _OUTCOMES[result.trial.outcome][0]:
        raise click.exceptions.Exit(code)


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
        "commit_commands": list(result.commit_commands),
    }


def _format_result(result: Initialization) -> Iterator[str]:
    trial, config = result.trial, result.config
    for line in click.unstyle(trial.output).splitlines()[-_OUTPUT_LINES:]:
        yield output.dim(f"    {output.sanitize_text(line)}")
    if config.detected:
        yield f"Detected {', '.join(config.detected)}"
    for name, command in (("setup", config.setup), ("check", config.check)):
        if command:
            yield f"  {name}  {output.sanitize_line(command)}"
    confinement = "" if trial.sandbox in ("on", "") else " (without the sandbox)"
    yield output.bold(_OUTCOMES[trial.outcome][1] + confinement)
    for problem in trial.problems:
        yield f"  {output.sanitize_line(problem)}"
    yield f"{_CHANGES[result.change]} {output.sanitize_line(result.path)}"
    if trial.outcome == "no_check":
        yield "Edit that file, then run this command again."
        return
    if trial.outcome != "passed":
        yield "Fix the cause or edit that file, then run this command again."
    if result.commit_commands:
        yield "Tasks ignore this version of the file until you commit it:"
        for command in result.commit_commands:
            yield f"    {output.sanitize_text(command)}"
