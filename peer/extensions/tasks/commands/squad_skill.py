"""`peer squad skill`: approve, list, show and withdraw the skills of squads."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence

import click

from peer.extensions.engines.skill_format import SKILL_FILE, SkillError, parse_skill
from peer.extensions.tasks.equipment.skill_approval import (
    approve_skill,
    read_skill_file,
    withdraw_skill,
)
from peer.interfaces.cli.arguments import parse_path
from peer.interfaces.cli.commands.squad import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.signing import load_charters, open_signing, passphrase_option
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_quoted_text
from peer.kernel.base.text import one_line
from peer.kernel.platform.terminal import is_terminal
from soma_protocol.errors import NotFoundError, SomaError
from soma_protocol.governance.documents import SquadSkill

_DESCRIPTION_CHARS = 50


@group.group(
    "skill",
    invoke_without_command=True,
    examples=["peer squad skill add dev release.md", "peer squad skill list"],
)
def command(invocation: Invocation) -> None:
    """Manage the skills of squads.

    A skill is a set of instructions for agents. Once a steward has signed it, every member of its
    squad can run it with `peer do --method NAME TEXT`.
    """
    context = click.get_current_context()
    if context.invoked_subcommand is None:
        context.invoke(list_skills)


@command.command("add", examples=["peer squad skill add dev release.md"])
@click.argument("squad")
@click.argument("path", type=parse_path)
@click.option("--name", "skill_name", default="", metavar="NAME", help="Name of the skill")
@passphrase_option
def add_skill(
    invocation: Invocation, squad: str, path: str, skill_name: str, passphrase_file: str | None
) -> None:
    """Approve a new or changed skill for SQUAD, as a steward.

    PATH is a Markdown file, or a folder with a SKILL.md, after which the skill is named. Only that
    one file is shared. Every member of the cluster can read it.

    To propose a skill, send the file to a steward with `peer send NAME TEXT --attach FILE`.
    """
    skill = read_skill_file(squad, path, skill_name)
    signing = open_signing(invocation, passphrase_file)
    if not invocation.json and is_terminal(sys.stdin):
        click.echo("\n".join(format_quoted_text(skill.text)), err=True)
        if not click.confirm(f"Let the agents of {squad} follow these instructions?", err=True):
            raise SomaError("the skill was not signed")
    changed = approve_skill(signing, skill)
    lines = [
        f"{skill.name} is approved for {squad}; members get it at their next tick"
        if changed
        else f"{skill.name} is already approved for {squad} with this text",
        f"to use it: `peer do --squad {squad} --method {skill.name} TEXT`",
    ]
    if os.path.isdir(path) and any(
        name != SKILL_FILE and not name.startswith(".") for name in os.listdir(path)
    ):
        output.print_note(f"peer: only {SKILL_FILE} is shared, not the other files of the folder")
    value = {"squad": squad, "name": skill.name, "changed": changed}
    output.print_committed(invocation, value, lambda: lines)


@command.command("remove", examples=["peer squad skill remove dev release"])
@click.argument("squad")
@click.argument("skill_name", metavar="NAME")
@passphrase_option
def remove_skill(
    invocation: Invocation, squad: str, skill_name: str, passphrase_file: str | None
) -> None:
    """Withdraw the skill NAME from SQUAD, as a steward. Running agents are not stopped."""
    signing = open_signing(invocation, passphrase_file)
    withdraw_skill(signing, squad, skill_name)
    summary = f"{skill_name} is withdrawn from {squad}; members lose it at their next tick"
    output.print_committed(invocation, {"squad": squad, "name": skill_name}, lambda: [summary])


@command.command("list", examples=["peer squad skill list"])
def list_skills(invocation: Invocation) -> None:
    """List the approved skills of all squads."""
    skills = _load_skills(invocation)
    rows = [
        {"squad": skill.squad, "name": skill.name, "description": _describe_skill(skill)}
        for skill in skills
    ]
    output.print_result(invocation, rows, lambda: _format_skills(skills))


@command.command("show", examples=["peer squad skill show dev release"])
@click.argument("squad")
@click.argument("skill_name", metavar="NAME")
def show_skill(invocation: Invocation, squad: str, skill_name: str) -> None:
    """Print the approved text of the skill NAME of SQUAD."""
    texts = {(skill.squad, skill.name): skill.text for skill in _load_skills(invocation)}
    text = texts.get((squad, skill_name))
    if text is None:
        raise NotFoundError(
            f"the squad {squad[:40]} has no skill {skill_name[:80]}; see `peer squad skill list`"
        )
    if invocation.json:
        output.print_json({"squad": squad, "name": skill_name, "text": text})
    else:
        click.echo(output.sanitize_text(text.rstrip("\n")))


def _load_skills(invocation: Invocation) -> list[SquadSkill]:
    charters, _ = load_charters(invocation, None, applicable_only=True)
    cluster = invocation.find_reader_identity().cluster
    return [
        skill for charter in charters if charter.scope == cluster for skill in charter.skills or ()
    ]


def _describe_skill(skill: SquadSkill) -> str:
    try:
        return one_line(parse_skill(skill.text, skill.name).description, _DESCRIPTION_CHARS)
    except SkillError as error:
        return f"cannot be used: {error}"


def _format_skills(skills: Sequence[SquadSkill]) -> Iterator[str]:
    if not skills:
        yield "No skills; a steward can approve one with `peer squad skill add SQUAD FILE`"
        return
    cells = [(skill.squad, skill.name, _describe_skill(skill)) for skill in skills]
    yield from output.format_table(("SQUAD", "SKILL", "DESCRIPTION"), cells)
