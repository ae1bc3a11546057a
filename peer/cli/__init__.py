"""The `peer` command line: its entry point and its table of commands.

Each command or command group is a module in `peer.cli.commands` that defines an object named
`command`. A module is imported only when its command runs. Commands parse arguments and print
results; the logic is in the packages below this one.

Results go to stdout. Explanations go to stderr whenever stdout holds JSON or IDs. `peer.cli.errors`
turns every expected error into a one-line message and an exit code.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence

import click

from peer.cli.errors import run_cli
from peer.cli.options import LazyGroup, make_common_options, make_help_option, make_version_option
from peer.formatting.output import format_examples
from soma_protocol.errors import UsageError

# The summary of each command in `peer help --all`, by section. A command's module has its name.
COMMANDS = {
    "Network": {
        "init": "Create a network in a folder, with you as its steward",
        "invite": "Print the command that adds a peer on another machine",
        "network": "Create a network in a folder, show its members, or move it",
        "join": "Add a peer on this machine and ask to be admitted",
        "admit": "As a steward, make a peer a member",
        "rekey": "Request a new key for a peer",
        "leave": "Leave the network",
        "link": "Link two clusters, so they exchange knowledge and messages",
        "clusters": "Show the health, alerts and spending of linked clusters",
        "connect": "Connect Claude Code, Codex or another agent",
        "doctor": "Check the folder, keys, database and clock; suggest fixes",
        "repair": "Recover a peer whose home was damaged or restored",
        "export": "Export a peer to a file, to move it to another machine",
        "import": "Import an exported peer on this machine",
    },
    "Ticks": {
        "tick": "Sync once: receive, process, deliver",
        "run": "Keep running, and sync as soon as messages arrive",
        "schedule": "Schedule syncs with cron, systemd, launchd or Windows",
        "mcp": "Run an MCP server that gives an agent its tools",
        "hook": "Handle a hook event from an agent CLI",
        "config": "Show and change the settings of a peer",
        "heartbeat": "Show a peer's last heartbeat and when the next is due",
        "log": "Show the peer's log",
        "metrics": "Print metrics for Prometheus",
    },
    "Messages": {
        "send": "Send a message to peers, or to all",
        "inbox": "List unread messages",
        "read": "Show one message in full",
        "reply": "Reply to a message",
        "thread": "Show a conversation from its beginning",
        "search": "Search messages by keyword",
        "save": "Save the attachments of a message",
        "outbox": "List sent messages that have not been received yet",
        "trace": "Show the delivery history of a message",
        "quarantine": "Inspect rejected files and messages",
    },
    "Tasks": {
        "do": "Submit a task for an agent to run in the background",
        "tasks": "List unfinished and failed tasks",
        "task": "Show, control, review and merge tasks",
        "engines": "Show which agent engines can run tasks on this machine",
        "spend": "Show the team's token usage and cost",
        "work": "Run pending tasks now",
        "autonomy": "Let a peer answer, pursue goals and vote, within a budget",
        "think": "Let a peer choose its next task from its goals",
        "brain": "Show a peer's identity files, goals and skills",
        "skills": "List a peer's skills, and explain any that cannot be used",
    },
    "Knowledge": {
        "ask": "Ask all peers a question",
        "share": "Publish what you learned",
        "recall": "Search the network's knowledge",
        "knowledge": "List, endorse, dispute and retract insights",
        "why": "Show the evidence for and against an insight",
        "feed": "List published items, newest first",
        "mute": "Hide knowledge from a topic, a peer or a cluster",
        "announce": "Publish what you are working on",
        "alert": "Publish an alert about a problem",
        "erase": "Delete something that you published",
    },
    "Peers": {
        "status": "Show a peer's health and pending work on one screen",
        "report": "Summarize recent tasks, costs and open issues",
        "web": "Open the dashboard in a browser",
        "attention": "List the issues that need your attention",
        "notify": "Send a test notification",
        "peers": "List the other members and whether they are alive",
        "sessions": "List the open agent sessions of all machines",
        "reputation": "Show other peers' reputation and the evidence for it",
        "vote": "Propose values and vote on them",
    },
    "Stewards": {
        "approvals": "List requests that need a steward's approval",
        "approve": "As a steward, approve one request",
        "deny": "As a steward, deny one request",
        "goal": "Add, list and retire the goals of the network",
        "charter": "Show, compare and sign the rules for agents",
        "halt": "Stop a peer, a cluster or the whole network",
        "resume": "Lift a halt",
        "revoke": "Revoke the key of a member or delegate",
        "steward": "Show and change the stewards of the network",
        "squad": "Manage squads, whose members run each other's tasks",
        "audit": "List and verify every document that stewards signed",
        "verify": "Prove that a steward signed a goal, a halt or an approval",
    },
    "More": {
        "demo": "Watch a scripted team work in a new folder",
        "simulate": "Run simulated networks with faults",
        "completion": "Print the completion script of a shell",
        "help": "Explain a command, or list them all",
    },
}
# The commands listed by `peer --help`.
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
# The subcommands of each group, listed here so that a mistyped command imports none of them.
SUBCOMMANDS = {
    "network": "create move show",
    "link": "add list remove",
    "schedule": "install print remove show",
    "config": "path set show",
    "outbox": "cancel",
    "quarantine": "drop list retry show",
    "task": (
        "accept allow answer attach cancel diff done drain fail fetch merge move rebase retry"
        " return show stop tail take tell watch"
    ),
    "knowledge": (
        "digest dispute endorse experts export graph import imports index list mentor retract"
        " unfollow"
    ),
    "autonomy": "off on show",
    "vote": "cast list propose",
    "goal": "add list retire",
    "charter": "diff place show sign waiting",
    "steward": "backup create delegate offline reset restore root rotate",
    "squad": "add coordinator list remove skill",
    "simulate": "hierarchy levels run",
}
_CREATE_HINT = "`peer init DIR` creates a network"
_REMOVE_HINT = "`peer leave` removes a local peer, `peer revoke NAME` removes any other peer"
# Suggestions for commands that new users expect but that do not exist.
COMMAND_SUGGESTIONS = {
    "setup": _CREATE_HINT,
    "create": _CREATE_HINT,
    "new": _CREATE_HINT,
    "add": "`peer join DIR --name NAME` adds a local peer, `peer invite NAME` a remote one",
    "remove": _REMOVE_HINT,
    "rm": _REMOVE_HINT,
    "start": "`peer run` keeps a peer running, `peer schedule install` schedules its syncs",
    "stop": "`peer halt` halts peers, `peer schedule remove` ends a local peer's scheduled syncs",
    "ls": "`peer inbox` lists messages, `peer peers` lists members",
    "list": "`peer inbox` lists messages, `peer peers` lists members",
    "sync": "`peer tick` syncs once, `peer run` syncs continuously",
    "whoami": "`peer status` shows which peer you are acting as",
}


class RootGroup(LazyGroup):
    """The top-level `peer` group, whose default help lists only the common commands."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve a command name, suggesting the right command if it does not exist.

        Raises:
            UsageError: The name is a common wrong guess or belongs to a subcommand.
        """
        name = args[0]
        if name in COMMAND_SUGGESTIONS:
            raise UsageError(f"unknown command `peer {name}`; {COMMAND_SUGGESTIONS[name]}")
        try:
            return super().resolve_command(ctx, args)
        except click.exceptions.NoSuchCommand:
            for group, subcommands in SUBCOMMANDS.items():
                if name in subcommands.split():
                    raise UsageError(
                        f"unknown command `peer {name}`; use `peer {group} {name}`"
                    ) from None
            raise

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the command list before the options, because most users look for a command."""
        self.format_commands(ctx, formatter)
        click.Command.format_options(self, ctx, formatter)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the common commands and a pointer to the full list."""
        lines = {name: line for section in COMMANDS.values() for name, line in section.items()}
        with formatter.section("Commands"):
            formatter.write_dl([(name, lines[name]) for name in COMMON_COMMANDS])
        with formatter.section("More"):
            summary = "List all commands: tasks, report, halt and the rest"
            formatter.write_dl(
                [("peer help --all", summary), ("peer help COMMAND", "Explain a command")]
            )

    def format_all_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write every command, grouped by section."""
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
    """Run a `peer` command line and return its exit code.

    Args:
        args: The arguments without the program name. Defaults to `sys.argv[1:]`.
    """
    return run_cli(cli, sys.argv[1:] if args is None else args)
