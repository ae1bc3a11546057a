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
from peer.cli.options import GIVEN
from peer.storage import paths

if TYPE_CHECKING:
    import click

    from peer.api.inbox import Reading
    from peer.api.outbox import Writing
    from peer.api.peer import Peer
    from peer.core.context import Context
    from peer.storage import Home
    from peer.storage.paths import Identity, Part

# Between backticks, or after a colon, a gap or a dot up to the end of the line or the next dot.
COMMANDS = (
    r"(?<=`)peer [a-z][^`]*(?=`)"
    r"|(?:(?<=: )|(?<=  )|(?<=· )|(?<=m)|^)peer [a-z][^·`\x1b]*?(?=$| ·|\x1b)"
)
_STEWARDS = (
    "invite", "admit", "approve", "deny", "halt", "resume", "revoke", "audit", "steward", "charter",
    "goal add", "goal retire", "link remove", "network show", "squad",
)  # fmt: skip
_FOUNDING = ("join", "network create", "init")
_ANYWHERE = (*_FOUNDING, "import", "help", "demo", "simulate", "completion")


class Where(Locator):
    """See `peer.cli.options`. `json`: one JSON document is wanted."""

    def __init__(
        self, *, home: str | None, network: str | None, name: str | None, json: bool
    ) -> None:
        # What a person pipes into a command still comes from somebody at a terminal.
        by_person = any(one is not None and one.isatty() for one in (sys.stdin, sys.stderr))
        super().__init__(
            home=home, network=network, name=name, environment=os.environ, by_person=by_person
        )
        self.json = json

    def peer(self) -> Peer:
        """The identity's peer, as programs use it; a frozen shared folder ends the process."""
        from peer.api.peer import Peer

        return Peer(*self.identity(), ends_when_frozen=True)

    def writing(self) -> Writing:
        """The same as far as it writes: a command that is typed often loads no more than that."""
        from peer.api.outbox import Writing

        return Writing(*self.identity(), ends_when_frozen=True)

    def reading(self) -> Reading:
        """The same as far as it reads."""
        from peer.api.inbox import Reading

        return Reading(*self.identity(), ends_when_frozen=True)

    def running(self) -> Context:
        """The same as the phases of a tick see it: for commands that programs do not have."""
        return self.peer().running

    def mailbox(self) -> tuple[Home, Identity]:
        """The home of the identity: quick to open, and without its key."""
        from peer.storage import home_in

        folder, identity = self.identity()
        return home_in(folder), identity


def now() -> int:
    """This machine's wall clock, ms."""
    from peer.core.clock import SystemClock

    return SystemClock().wall_ms()


def completed(text: str, context: click.Context) -> str:
    """`text` with its commands fit for pasting after the command of this context.

    What that was given by option the printed one is given too (what the environment says, the shell
    still knows). A steward's command does not act as a peer, nor the other way round. What somebody
    else is to type elsewhere stays as it is.
    """
    given = context.meta.get(GIVEN, {})
    options = {name: given.get(f"{name[2:]}_option") for name in ("--home", "--network", "--as")}
    if not any(options.values()):
        return text
    running = context.command_path.partition(" ")[2]
    return re.sub(COMMANDS, lambda found: _completed(found[0], options, running), text)


def _completed(command: str, given: dict[str, str | None], running: str) -> str:
    from shlex import quote

    words, home = command.split(), given["--home"]
    named = words[words.index("--as") + 1] if "--as" in words[:-1] else None
    if "--code" in words:  # for another machine, or for whoever holds the code
        wanted = []
    elif _is(command, _ANYWHERE):
        wanted = ["--home"] if _is(command, _FOUNDING) else []
    elif named is not None and not _lives_here(home, "peers", named):
        wanted = []
    else:
        by_steward = _is(command, _STEWARDS)
        alike = by_steward == _is(running, _STEWARDS)
        here = alike or not by_steward or _lives_here(home, "stewards")
        wanted = ["--home", "--network"] * here + ["--as"] * alike
    more = [(name, given[name]) for name in wanted if name not in words]
    return " ".join([command, *(f"{name} {quote(value)}" for name, value in more if value)])


def _is(command: str, some: tuple[str, ...]) -> bool:
    said = f"{command.removeprefix('peer ')} "
    return said.startswith(tuple(f"{one} " for one in some))


def _lives_here(home: str | None, part: Part, name: str = "") -> bool:
    """Whether a peer or a steward of that name, or any, is in the home."""
    folder = os.path.join(home or os.environ.get("PEER_HOME") or paths.default_home(), part)
    try:
        start = f"{name.replace('@', '.')}."
        return any(one.startswith(start) or not name for one in os.listdir(folder))
    except OSError:
        return False
