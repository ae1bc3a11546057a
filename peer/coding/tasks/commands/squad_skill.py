"""`peer squad skill`: approve the skills of squads."""

from __future__ import annotations

import os
import sys

import click

from peer.agents.definition.directory import SKILL_FILE
from peer.coding.tasks.equipment.skill_approval import (
    approve_skill,
    read_skill_file,
)
from peer.interfaces.cli.commands.squad import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.signing import open_signing, passphrase_option
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_quoted_text
from peer.interfaces.parameters import parse_path
from peer.platform.terminal import is_terminal
from soma_protocol.errors import SomaError


@group.group(
    "skill",
    examples=["peer squad skill add dev release.md"],
)
def command(invocation: Invocation) -> None:
    """Manage the skills of squads.

    A skill is a set of instructions for agents. Once a steward has signed it, every member of its
    squad can run it with `peer do --method NAME TEXT`. `peer agent engines` lists them.
    """


@command.command("add", examples=["peer squad skill add dev release.md"])
@click.argument("squad")
@click.argument("path", type=parse_path)
@click.option("--name", "skill_name", default="", metavar="NAME", help="Name of the skill")
@passphrase_option
def add_skill(
    invocation: Invocation, squad: str, path: str, skill_name: str, passphrase_file: str | None
) -> None:
    """Approve a new or changed skill for SQUAD, as a steward.

    PATH is a Markdown file, or a folder of which only SKILL.md is shared. Every member can read it.

    Note: The skill is named after PATH. To propose a skill, send the file to a steward with `peer
    send NAME TEXT --attach FILE`.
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
