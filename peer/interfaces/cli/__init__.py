"""The `peer` command line: its entry point and its table of commands.

A top-level command is a module in `peer.interfaces.cli.commands` that defines `command`, or a
directory that defines `group` (see `peer.interfaces.cli.groups`). It is imported only when it runs.
Commands parse arguments and print results; the logic is in the packages below this one.

Results go to stdout. Explanations go to stderr whenever stdout holds JSON or IDs.
`peer.interfaces.cli.errors` turns every expected error into a one-line message and an exit code.
"""

from __future__ import annotations

import importlib.util
import os
import sys
from collections.abc import Sequence

import click

from peer.home.extension_points import list_commands_with, list_manifests
from peer.interfaces.cli.errors import format_guesses, run_cli
from peer.interfaces.cli.groups import (
    EXTENSION_COMMANDS,
    PeerGroup,
    add_extra_options,
    find_operation_command,
)
from peer.interfaces.cli.options import (
    make_common_options,
    make_help_option,
    make_turn_option,
    make_version_option,
)
from peer.interfaces.formatting.hints import add_turn_command
from peer.interfaces.formatting.output import format_examples
from soma_protocol.errors import UsageError

# The summary of each command, by section of `peer help --all`.
_SECTIONS: dict[str, dict[str, str]] = {
    "Agents, messages and knowledge": {
        "agent": "Add an agent or a team; list, pause and move agents",
        "chat": "Talk to an agent, and watch it work",
        "send": "Send a message to peers, or to all",
        "inbox": "List unread messages",
        "approve": "List the approvals that wait for you, or decide them",
        "request": "See what is open; cancel or retry it",
        "message": "Read, answer, find and trace messages",
        "knowledge": "Share, search and evaluate insights",
    },
    "Setup": {
        "setup": "Set up this machine; `peer uninstall` reverses that",
        "init": "Create a network in a folder; `peer join` enters one",
        "member": "List, invite and remove members",
        "network": "Create, move or show a network; link clusters",
        "channel": "Connect a Telegram or Discord bot; invite colleagues",
        "config": "Show and change the settings and the schedule of a peer",
    },
    "Operation": {
        "status": "Show a peer's health and pending work on one screen",
        "web": "Open the dashboard in a browser",
        "doctor": "Check the folder, keys, database and clock; suggest fixes",
        "backup": "Save this machine; `peer restore` brings it back",
        "run": "Sync as soon as messages arrive; `peer tick` syncs once",
    },
    "Governance": {
        "halt": "Stop a peer, a cluster or all; `peer resume` lifts that",
        "charter": "Show and sign the goals and policies for agents",
        "steward": "Manage the stewards and their keys",
        "squad": "Manage squads, the teams within a cluster",
    },
    "Extensions": {},
    "More": {
        "demo": "Watch a network of agents at work; needs no account",
        "simulate": "Test your agents on a simulated clock",
    },
}
# The summary of a partner names each of these, and `peer help --all` lists it below that partner.
_PAIRED_COMMANDS = {
    "join": ("init", "Join a network from this machine"),
    "restore": ("backup", "Bring back a home and its agents from a backup"),
    "resume": ("halt", "Lift a halt"),
    "tick": ("run", "Sync with the shared folder once"),
    "uninstall": ("setup", "Remove the service, the schedule and other installed parts"),
}
_TURN_COMMANDS = {
    "call": "In an agent's turn, call one of its connections",
    "routine": "In an agent's turn, set its own reminders and routines",
}
# The commands that `peer --help` lists before and after those of extensions.
_FIRST_COMMANDS = (
    "setup",
    "agent",
    "chat",
    "send",
    "inbox",
    "approve",
    "request",
    "status",
    "web",
    "knowledge",
    "member",
)
_LAST_COMMANDS = ("doctor",)


def list_help_sections() -> dict[str, dict[str, str]]:
    """Return the summary of each visible command by name, under the headings of the help."""
    added = {
        name: line for each in list_manifests() for name, line in each.command_summaries.items()
    }
    sections = _SECTIONS | {"Extensions": added}
    return {heading: section for heading, section in sections.items() if section}


def list_hidden_commands() -> list[str]:
    """Return the commands that have no summary in `list_help_sections`. Programs start most."""
    names = [name for name in EXTENSION_COMMANDS.list_names() if " " not in name]
    names += ["help", "hook", "mcp", *_PAIRED_COMMANDS, *_TURN_COMMANDS]
    return sorted(set(names) - _get_summaries().keys())


def list_all_sections(ctx: click.Context) -> dict[str, dict[str, str]]:
    """Return `list_help_sections` with the hidden commands added, which imports some of them."""
    sections: dict[str, dict[str, str]] = {}
    for heading, section in list_help_sections().items():
        rows = sections[heading] = {}
        for name, summary in section.items():
            rows[name] = summary
            rows |= {
                each: line for each, (first, line) in _PAIRED_COMMANDS.items() if first == name
            }
    others = sections["For agents and other programs"] = {}
    for name in list_hidden_commands():
        if name == "help":
            sections["More"][name] = "Explain a command, or list all commands"
        elif name not in _PAIRED_COMMANDS and (command := cli.get_command(ctx, name)):
            others[name] = command.get_short_help_str(limit=120).removesuffix(".")
    return sections


def _get_summaries() -> dict[str, str]:
    return {
        name: line for section in list_help_sections().values() for name, line in section.items()
    }


def _build_group(noun: str) -> click.Command | None:
    """Return the group of a noun that only operations define, or None if it has none."""
    from peer.interfaces.operation import list_operations

    examples = [example for each in list_operations(noun) for example in each.examples[:1]]
    summaries = _get_summaries() | _TURN_COMMANDS
    return PeerGroup(noun, help=f"{summaries[noun]}.", examples=examples) if examples else None


def _list_verbs(ctx: click.Context, group: click.Command | None) -> list[str]:
    """Return the words of each command below a group, such as "show" and "goal add"."""
    if not isinstance(group, click.Group):
        return []
    verbs = []
    for name in group.list_commands(ctx):
        nested = _list_verbs(ctx, group.get_command(ctx, name))
        verbs += [f"{name} {verb}" for verb in nested] or [name]
    return verbs


class RootGroup(click.Group):
    """The top-level `peer` group. Its help imports no command."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names of all commands, in the order of the help sections."""
        return [*_get_summaries(), *list_hidden_commands()]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return the named command, or return None if it does not exist."""
        if cmd_name not in self.list_commands(ctx):
            return None
        if extension_command := EXTENSION_COMMANDS.load(cmd_name):
            if any(cmd_name in section for section in _SECTIONS.values()):
                manifest = next(each for each in list_manifests() if cmd_name in each.commands)
                raise manifest.make_error(f"would replace `peer {cmd_name}`")
            return add_extra_options(extension_command, cmd_name)
        module_name = f"peer.interfaces.cli.commands.{cmd_name}"
        if importlib.util.find_spec(module_name) is None:
            found = find_operation_command(cmd_name) or _build_group(cmd_name)
            return add_extra_options(found, cmd_name)
        module = importlib.import_module(module_name)
        command: click.Command = module.group if hasattr(module, "__path__") else module.command
        return add_extra_options(command, cmd_name)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve a command name.

        Raises:
            UsageError: The name is a common wrong guess or belongs to a subcommand.
            click.UsageError: The name is otherwise unknown.
        """
        try:
            return super().resolve_command(ctx, args)
        except click.exceptions.NoSuchCommand:
            raise self._make_unknown_command_error(ctx, args[0][:40]) from None

    def _make_unknown_command_error(self, ctx: click.Context, name: str) -> Exception:
        """Return an error that suggests the names of the commands that may be meant."""
        from difflib import get_close_matches

        names = [*_get_summaries(), *_PAIRED_COMMANDS]
        # Searching the subcommands imports all of them, which an obvious typo does not justify.
        if not get_close_matches(name, names, cutoff=0.75):
            nouns = [noun for noun in names if name in self._list_subcommands(ctx, noun)]
            if suggestions := " or ".join(f"`peer {noun} {name}`" for noun in nouns):
                remedy = add_turn_command(f"use {suggestions}", ctx)
                return UsageError(f"unknown command `peer {name}`; {remedy}")
        hint = format_guesses(get_close_matches(name, names))
        return click.UsageError(f"unknown command {name!r}{hint}", ctx)

    def _list_subcommands(self, ctx: click.Context, name: str) -> list[str]:
        command = self.get_command(ctx, name)
        return command.list_commands(ctx) if isinstance(command, click.Group) else []

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the command list before the options, because most users look for a command."""
        self.format_commands(ctx, formatter)
        click.Command.format_options(self, ctx, formatter)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the common commands and a pointer to the full list."""
        with formatter.section("Commands"):
            names = (*_FIRST_COMMANDS, *list_commands_with("common"), *_LAST_COMMANDS)
            formatter.write_dl([(name, _get_summaries()[name]) for name in names])
        with formatter.section("More"):
            summary = "List all: run, config, halt, uninstall and more"
            formatter.write_dl(
                [
                    ("peer help --all", summary),
                    ("peer help COMMAND", "Explain a command"),
                    ("peer config completion -h", "Set up Tab completion"),
                ]
            )

    def format_all_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write every command by section, each followed by its subcommands."""
        width = max(map(len, self.list_commands(ctx)))
        for heading, section in list_all_sections(ctx).items():
            rows = []
            for name, summary in section.items():
                rows.append((name.ljust(width), summary))
                if subcommands := _list_verbs(ctx, self.get_command(ctx, name)):
                    rows.append(("", f"({', '.join(subcommands)})"))
            with formatter.section(heading):
                formatter.write_dl(rows)


cli = RootGroup(
    name="peer",
    params=[*make_common_options(), make_turn_option(), make_version_option(), make_help_option()],
    help="Run a peer network of AI agents on a shared folder.",
    epilog=format_examples(
        "peer demo",
        "peer setup",
        'peer agent add research ~/agents/research --role "Tracks prices"',
        "peer chat research",
        "peer member invite server --mine",
        title="First steps:",
    ),
)


def main(args: Sequence[str] | None = None) -> int:
    """Run a `peer` command line and return its exit code.

    Args:
        args: The arguments without the program name. Defaults to `sys.argv[1:]`.
    """
    # A script that version 0.4 printed for the alias sets the second variable.
    if request := os.environ.get("_PEER_COMPLETE") or os.environ.get("_SOMA_PEER_COMPLETE"):
        from peer.interfaces.cli.completion import print_completions

        unlisted = {"resume": "Lift a halt", "tick": "Sync once", "help": "Explain a command"}
        return print_completions(cli, request, lambda: _get_summaries() | unlisted)
    return run_cli(cli, sys.argv[1:] if args is None else args)
