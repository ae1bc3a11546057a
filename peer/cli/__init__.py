"""The command line: `main`, and the root group, which names every command and imports none.

One file a command or command group, found by its name in the table below; each has an object
`command`. Rules belong to the rooms below: commands say what was typed in terms of the peer, and
what came back in terms of the contract. A person's words go to stdout or, beside `--json` and
beside ids, to stderr; `peer.cli.errors` turns every expected fault into one line and an exit code.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence

import click

from peer.cli.options import LazyGroup, make_common_options, make_help_option, make_version_option
from peer.formatting.output import format_examples
from soma_protocol.errors import UsageError

# Section → command → its line in `peer help --all`; the module of a command has the command's name.
COMMANDS = {
    "Network": {
        "init": "Create a network in a folder, with a mailbox for you",
        "invite": "Let another machine in: prints the line to type there",
        "network": "Create a network in a folder, show who is in it, or move it",
        "join": "Add a peer on this machine and ask to be admitted",
        "admit": "As a steward, make a peer a member",
        "rekey": "Ask for a new key for a peer",
        "leave": "Leave the network",
        "link": "Link two clusters, so that knowledge and messages cross",
        "connect": "Plug in Claude Code, Codex or another agent",
        "doctor": "Check folder, keys, database and clock, and say how to fix them",
        "repair": "Start again after a damaged or restored home",
        "export": "Put a peer into a file, to move it to another machine",
        "import": "Continue an exported peer on this machine",
    },
    "Ticks": {
        "tick": "Sync once: receive, process, deliver",
        "run": "Keep running, and sync as soon as messages arrive",
        "schedule": "Let cron, systemd, launchd or Windows sync for you",
        "mcp": "Give an agent tools, as an MCP server",
        "hook": "Answer a hook of an agent's program",
        "config": "Show and change the settings of a peer",
        "heartbeat": "Show the last sign of life of a peer, and when the next one is due",
        "log": "Show what ticks logged",
        "metrics": "Print metrics for Prometheus",
    },
    "Messages": {
        "send": "Send a message to peers, or to all",
        "inbox": "List unread messages",
        "read": "Show one message in full",
        "reply": "Answer a message",
        "thread": "Show a conversation from its beginning",
        "search": "Find messages by their words",
        "save": "Save the attachments of a message",
        "outbox": "List messages that were not received yet, and why",
        "trace": "Show where a message is, and how it got there",
        "quarantine": "Show what was refused, and why",
    },
    "Tasks": {
        "do": "Hand work to an agent in the background",
        "tasks": "List what is to be done, and what failed",
        "task": "Show, watch, steer, stop and judge one task",
        "engines": "Show which agents can do tasks here, and what is missing",
        "spend": "Show what agents used up",
        "work": "Do the tasks that wait, now",
        "think": "Let a peer decide what to do next by itself",
        "brain": "Show who a peer is and what it is after; edit it",
    },
    "Knowledge": {
        "ask": "Ask everybody a question",
        "share": "Publish what you learned",
        "recall": "Search what is known",
        "knowledge": "List, endorse, dispute and retract what is known",
        "why": "Show why something is believed",
        "feed": "List what was published, newest first",
        "mute": "Do not show a topic, a peer or a cluster",
        "announce": "Publish what you are working on",
        "alert": "Publish that you are in trouble",
        "erase": "Delete something that you published",
    },
    "Peers": {
        "status": "Show a peer on one screen: what is wrong, what waits",
        "report": "Tell what happened while you were away",
        "web": "Open your network in a browser",
        "attention": "List what needs you",
        "peers": "List the other members, and who is alive",
        "reputation": "Show how far you rely on others, and why",
        "vote": "Propose values and vote on them",
    },
    "Stewards": {
        "approvals": "List what waits for a steward's approval",
        "approve": "As a steward, approve one request",
        "deny": "As a steward, deny one request",
        "goal": "Add, list and retire the goals of the network",
        "charter": "Show, compare and sign what agents may do",
        "halt": "Stop a peer, a cluster or the whole network",
        "resume": "Lift a halt",
        "revoke": "Withdraw a key for good",
        "steward": "Show and change who signs for the network",
        "squad": "Say which members do each other's tasks",
        "audit": "List everything that stewards signed, verified",
        "verify": "Prove that a steward signed a goal, a halt or an approval",
    },
    "More": {
        "demo": "Watch five peers work in a new folder",
        "simulate": "Run simulated networks with faults",
        "completion": "Print the completion script of a shell",
        "help": "Explain a command, or list them all",
    },
}
# What `peer --help` shows.
COMMON_COMMANDS = (
    "init",
    "connect",
    "invite",
    "join",
    "send",
    "inbox",
    "reply",
    "do",
    "ask",
    "share",
    "recall",
    "status",
    "run",
)
_CREATE_HINT = "`peer init DIR` creates a network"
_REMOVE_HINT = "`peer leave` takes a peer of this home out, `peer revoke NAME` any other one"
# What people type first, and what they mean.
COMMAND_SUGGESTIONS = {
    "setup": _CREATE_HINT,
    "create": _CREATE_HINT,
    "new": _CREATE_HINT,
    "add": "`peer join DIR --name NAME` adds a peer here, `peer invite NAME` one elsewhere",
    "remove": _REMOVE_HINT,
    "rm": _REMOVE_HINT,
    "start": "`peer run` keeps a peer running, `peer schedule install` lets the system do it",
    "stop": "`peer halt` stops peers of the network, `peer schedule remove` the ticks of one here",
    "ls": "`peer inbox` lists messages, `peer peers` lists members",
    "list": "`peer inbox` lists messages, `peer peers` lists members",
    "sync": "`peer tick` syncs once, `peer run` all the time",
    "whoami": "`peer status` says who you are",
}


class RootGroup(LazyGroup):
    """`peer` itself: its help shows the commands that most people need."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """As any group, but who types something else is told the command for it."""
        name = args[0]
        if name in COMMAND_SUGGESTIONS:
            raise UsageError(f"there is no `peer {name}`; {COMMAND_SUGGESTIONS[name]}")
        try:
            return super().resolve_command(ctx, args)
        except click.exceptions.NoSuchCommand:
            if found := self._find_subcommand(ctx, name):
                raise UsageError(f"there is no `peer {name}`; type `{found}`") from None
            raise

    def _find_subcommand(self, ctx: click.Context, name: str) -> str | None:
        """The whole command where a group has one of this name."""
        for outer in self.list_commands(ctx):
            group = self.get_command(ctx, outer)
            if isinstance(group, click.Group) and name in group.list_commands(ctx):
                return f"peer {outer} {name}"
        return None

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Commands first: most people look for one."""
        self.format_commands(ctx, formatter)
        click.Command.format_options(self, ctx, formatter)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """The first ones, and how to see the rest."""
        lines = {name: line for part in COMMANDS.values() for name, line in part.items()}
        with formatter.section("Commands"):
            formatter.write_dl([(name, lines[name]) for name in COMMON_COMMANDS])
        with formatter.section("More"):
            rest = "List all commands: tasks, report, halt and the rest"
            formatter.write_dl([("peer help --all", rest), ("peer help COMMAND", "Explain one")])

    def format_all_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Every command, by section."""
        super().format_commands(ctx, formatter)


cli = RootGroup(
    name="peer",
    package="peer.cli.commands",
    sections=COMMANDS,
    params=[*make_common_options(), make_version_option(), make_help_option()],
    help="A peer network for agents that share nothing but a folder.",
    epilog=format_examples(
        "peer demo",
        "peer init DIR",
        "peer invite core",
        "peer join --code CODE     (on the other machine, in DIR)",
        'peer send core "hello"',
        "peer inbox",
        title="First steps:",
    ),
)


def main(args: Sequence[str] | None = None) -> int:
    """Run a command line (by default the one that was typed); returns its exit code."""
    from peer.cli.errors import run_cli

    return run_cli(cli, sys.argv[1:] if args is None else args)
