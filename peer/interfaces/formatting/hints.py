"""Make the `peer` commands that are suggested in output ready to paste.

Lower layers suggest commands such as `peer inbox` without knowing which home or peer the user
selected. Before such a text is printed, `complete_hints` appends the `--home`, `--network` and
`--as` options of the current command. Environment variables are not repeated, because the shell
still has them. After `--turn`, a suggestion names that turn instead, because a plain `peer` might
act as the agent's owner. Never pass it text written by another peer.
"""

from __future__ import annotations

import os
import re
from typing import TYPE_CHECKING

import click

from peer.home.extension_points import list_commands_with

if TYPE_CHECKING:
    from peer.home.storage.paths import IdentityRole

GIVEN_OPTIONS_KEY = "peer.cli.given"  # Where the click context stores the common options.
TURN_COMMAND_KEY = "peer.cli.turn_command"  # Where it stores the words for `peer` after `--turn`.


# Matches a command between backticks, or one that follows a colon, two spaces, a middle dot or a
# colour code and runs to the next middle dot or the end of the line.
COMMAND_PATTERN = (
    r"(?<=`)peer [a-z][^`]*(?=`)"
    r"|(?:(?<=: )|(?<=  )|(?<=· )|(?<=m)|^)peer [a-z][^·`\x1b]*?(?=$| ·|\x1b)"
)
_STEWARD_COMMANDS = (
    "member invite",
    "member admit",
    "member revoke",
    "halt",
    "resume",
    "steward",
    "charter",
    "network link remove",
    "network show",
    "squad",
)
_SETUP_COMMANDS = ("join", "network create", "init")
_PEERLESS_COMMANDS = (
    *_SETUP_COMMANDS,
    "help",
    "demo",
    "simulate",
    "config completion",
)


def complete_hints(text: str) -> str:
    """Append the current `--home`, `--network` and `--as` to the commands that `text` suggests.

    The user can then paste a suggested command, and it acts on the same peer.
    """
    context = click.get_current_context(silent=True)
    if context is None or "peer " not in text:
        return text
    if TURN_COMMAND_KEY in context.meta:
        return add_turn_command(text, context)
    given = context.meta.get(GIVEN_OPTIONS_KEY, {})
    options = {name: given.get(f"{name[2:]}_option") for name in ("--home", "--network", "--as")}
    if not any(options.values()):
        return text
    current_command = context.command_path.partition(" ")[2]
    return re.sub(
        COMMAND_PATTERN, lambda match: _add_options(match[0], options, current_command), text
    )


def add_turn_command(text: str, context: click.Context | None) -> str:
    """Make the commands in a text act in the turn that `--turn` has named, if it was given."""
    if context is None or not (command := context.meta.get(TURN_COMMAND_KEY)):
        return text
    pattern = rf"(?m)(?<=`)peer (?=--help`)|{COMMAND_PATTERN}"
    return re.sub(pattern, lambda match: command + match[0].removeprefix("peer"), text)


def matches_command(command_path: str, commands: tuple[str, ...]) -> bool:
    """Return whether `command_path` is one of `commands` or a subcommand of one."""
    return f"{command_path} ".startswith(tuple(f"{name} " for name in commands))


def _is_steward_command(command_path: str) -> bool:
    """Return whether the `--as` of a command names a steward rather than a peer."""
    if matches_command(command_path, list_commands_with("peer")):
        return False
    return matches_command(command_path, _STEWARD_COMMANDS)


def _add_options(command: str, given: dict[str, str | None], current_command: str) -> str:
    """Append the options that apply to one suggested command.

    `--as` is not passed between steward and peer commands. A command that is meant for another
    machine is left unchanged.
    """
    from peer.platform.shell import quote_argument

    argv = command.split()
    command_path = command.removeprefix("peer ")
    home = given["--home"]
    named_peer = argv[argv.index("--as") + 1] if "--as" in argv[:-1] else None
    if "--code" in argv:  # An invitation is used on another machine.
        option_names = []
    elif matches_command(command_path, _PEERLESS_COMMANDS):
        option_names = ["--home"] if matches_command(command_path, _SETUP_COMMANDS) else []
    elif named_peer is not None and not _has_identity(home, "peers", named_peer):
        option_names = []
    else:
        is_steward_command = _is_steward_command(command_path)
        same_role = is_steward_command == _is_steward_command(current_command)
        runs_locally = same_role or not is_steward_command or _has_identity(home, "stewards")
        option_names = ["--home", "--network"] * runs_locally + ["--as"] * same_role
        address = given["--as"] or ""
        if named_peer and address.startswith(f"{named_peer}@"):
            # The name alone is ambiguous if the home has it in several clusters.
            command = command.replace(f"--as {named_peer}", f"--as {quote_argument(address)}", 1)
        if runs_locally and is_steward_command and not same_role and not given["--network"]:
            given = {**given, "--network": _find_other_cluster_folder(home, address)}
    additions = [(name, given[name]) for name in option_names if name not in argv]
    return " ".join(
        [command, *(f"{name} {quote_argument(value)}" for name, value in additions if value)]
    )


def _find_other_cluster_folder(home: str | None, address: str) -> str | None:
    """Return the folder of the peer NAME@CLUSTER, if a local steward defaults to another one."""
    from peer.home.storage import paths  # Deferred: `peer --help` loads this module.
    from soma_protocol.errors import HomeError

    home = home or os.environ.get("PEER_HOME") or paths.get_default_home()
    try:
        peers = paths.list_identities(home, "peers") if "@" in address else []
        folders = [
            peer.share
            for _, peer in peers
            if peer.address == address
            for _, steward in paths.list_identities(home, "stewards")
            if steward.network == peer.network and steward.cluster != peer.cluster
        ]
    except HomeError:
        return None
    return folders[0] if folders else None


def _has_identity(home: str | None, role: IdentityRole, name: str = "") -> bool:
    """Return whether the home has a peer or steward with this name, or any if `name` is empty."""
    from peer.home.storage import paths  # Deferred: `peer --help` loads this module.

    folder = os.path.join(home or os.environ.get("PEER_HOME") or paths.get_default_home(), role)
    try:
        prefix = f"{name.replace('@', '.')}."
        return any(entry.startswith(prefix) or not name for entry in os.listdir(folder))
    except OSError:
        return False
