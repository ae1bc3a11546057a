"""What the common options and the environment say: the peer that a command works with.

The commands that it prints for somebody to paste are to work with the same one. So every text of
ours passes `completed` on its way to a person: the rooms below know neither home nor name.
"""

from __future__ import annotations

import os
import re
import sys
from typing import TYPE_CHECKING

from peer.api.identity import Locator
from peer.cli.options import GIVEN_OPTIONS_KEY
from peer.storage import paths

if TYPE_CHECKING:
    import click

    from peer.api.inbox import InboxApi
    from peer.api.outbox import OutboxApi
    from peer.api.peer import Peer
    from peer.core.context import Context
    from peer.storage import Home
    from peer.storage.paths import Identity, IdentityRole

# Between backticks, or after a colon, a gap or a dot up to the end of the line or the next dot.
COMMAND_PATTERN = (
    r"(?<=`)peer [a-z][^`]*(?=`)"
    r"|(?:(?<=: )|(?<=  )|(?<=· )|(?<=m)|^)peer [a-z][^·`\x1b]*?(?=$| ·|\x1b)"
)
_STEWARD_COMMANDS = (
    "invite",
    "admit",
    "approve",
    "deny",
    "halt",
    "resume",
    "revoke",
    "audit",
    "steward",
    "charter",
    "goal add",
    "goal retire",
    "link remove",
    "network show",
    "squad",
)
_SETUP_COMMANDS = ("join", "network create", "init")
_PEERLESS_COMMANDS = (*_SETUP_COMMANDS, "import", "help", "demo", "simulate", "completion")


class Invocation(Locator):
    """See `peer.cli.options`. `json`: one JSON document is wanted."""

    def __init__(
        self, *, home: str | None, network: str | None, name: str | None, json: bool
    ) -> None:
        # What a person pipes into a command still comes from somebody at a terminal.
        by_person = any(one is not None and one.isatty() for one in (sys.stdin, sys.stderr))
        super().__init__(
            home=home, network=network, name=name, environment=os.environ, prefer_mailbox=by_person
        )
        self.json = json

    def open_peer(self) -> Peer:
        """The identity's peer, as programs use it; a frozen shared folder ends the process."""
        from peer.api.peer import Peer

        return Peer(*self.identity(), exit_on_hang=True)

    def open_outbox(self) -> OutboxApi:
        """The same as far as it writes: a command that is typed often loads no more than that."""
        from peer.api.outbox import OutboxApi

        return OutboxApi(*self.identity(), exit_on_hang=True)

    def open_inbox(self) -> InboxApi:
        """The same as far as it reads."""
        from peer.api.inbox import InboxApi

        return InboxApi(*self.identity(), exit_on_hang=True)

    def open_context(self) -> Context:
        """The same as the phases of a tick see it: for commands that programs do not have."""
        return self.open_peer().context

    def open_home(self) -> tuple[Home, Identity]:
        """The home of the identity: quick to open, and without its key."""
        from peer.storage import open_home_in

        folder, identity = self.identity()
        return open_home_in(folder), identity


def read_wall_clock_ms() -> int:
    """This machine's wall clock, ms."""
    from peer.core.clock import SystemClock

    return SystemClock().wall_ms()


def add_options_to_commands(text: str, context: click.Context) -> str:
    """`text` with its commands fit for pasting after the command of this context.

    What that was given by option the printed one is given too (what the environment says, the shell
    still knows). A steward's command does not act as a peer, nor the other way round. What somebody
    else is to type elsewhere stays as it is.
    """
    given = context.meta.get(GIVEN_OPTIONS_KEY, {})
    options = {name: given.get(f"{name[2:]}_option") for name in ("--home", "--network", "--as")}
    if not any(options.values()):
        return text
    running = context.command_path.partition(" ")[2]
    return re.sub(COMMAND_PATTERN, lambda found: _add_options(found[0], options, running), text)


def _add_options(command: str, given: dict[str, str | None], current_command: str) -> str:
    from shlex import quote

    words = command.split()
    home = given["--home"]
    named = words[words.index("--as") + 1] if "--as" in words[:-1] else None
    if "--code" in words:  # for another machine, or for whoever holds the code
        wanted = []
    elif _matches_command(command, _PEERLESS_COMMANDS):
        wanted = ["--home"] if _matches_command(command, _SETUP_COMMANDS) else []
    elif named is not None and not _has_identity(home, "peers", named):
        wanted = []
    else:
        by_steward = _matches_command(command, _STEWARD_COMMANDS)
        alike = by_steward == _matches_command(current_command, _STEWARD_COMMANDS)
        here = alike or not by_steward or _has_identity(home, "stewards")
        wanted = ["--home", "--network"] * here + ["--as"] * alike
    more = [(name, given[name]) for name in wanted if name not in words]
    return " ".join([command, *(f"{name} {quote(value)}" for name, value in more if value)])


def _matches_command(command: str, prefixes: tuple[str, ...]) -> bool:
    said = f"{command.removeprefix('peer ')} "
    return said.startswith(tuple(f"{one} " for one in prefixes))


def _has_identity(home: str | None, part: IdentityRole, name: str = "") -> bool:
    """Whether a peer or a steward of that name, or any, is in the home."""
    folder = os.path.join(home or os.environ.get("PEER_HOME") or paths.get_default_home(), part)
    try:
        start = f"{name.replace('@', '.')}."
        return any(one.startswith(start) or not name for one in os.listdir(folder))
    except OSError:
        return False
