"""The compact page of commands keeps every command, option and exit code of the help."""

from __future__ import annotations

import re

import click

from peer.interfaces.cli import cli
from tests.docs.pages import ROOT
from tests.docs.reference import COMMON_OPTIONS, walk_commands

_EXIT_CODE = re.compile(r"exit(?:s with| code(?: is)?) (\d)", re.IGNORECASE)


def test_command_reference_has_every_command_option_and_exit_code() -> None:
    page = (ROOT / "docs/reference/commands.md").read_text(encoding="utf-8")
    entries = {
        re.split(r" [^a-z]|`| helped| yes", entry)[0]: " ".join(entry.split())
        for entry in page.split("\n### `")[1:]
    }
    missing = []
    for context in walk_commands(cli, click.Context(cli, info_name="peer")):
        path, command = context.command_path, context.command
        if isinstance(command, click.Group):
            continue
        entry = entries[path]
        for option in command.params:
            if isinstance(option, click.Option) and not option.hidden:
                is_common = option.name in (*COMMON_OPTIONS, "help")
                if not is_common and max(option.opts, key=len) not in re.split(r"[ ,]", entry):
                    missing.append(f"{path} {option.opts[0]}")
        codes = _EXIT_CODE.findall(" ".join((command.help or "").split()))
        missing += [f"{path}: exit {code}" for code in set(codes) - set(_EXIT_CODE.findall(entry))]
    assert not missing
