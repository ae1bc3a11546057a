"""Commands that are printed for somebody to paste: they go on where this one was at work.

Every text of ours passes here on its way to a person, wherever it was made: the rooms below know
neither which home was named nor as whom. Rules: what this command was given by option the printed
one is given too (what the environment says, the shell still knows). A steward's command does not
act as a peer, nor the other way round. What somebody else is to type elsewhere stays as it is.
"""

from __future__ import annotations

import os
import re
from shlex import quote

import click

from peer.cli.options import GIVEN
from peer.storage import paths
from peer.storage.paths import Part

# Between backticks, or after a colon, a gap or a dot up to the end of the line or the next dot.
COMMANDS = re.compile(
    r"(?<=`)peer [a-z][^`]*(?=`)"
    r"|(?:(?<=: )|(?<=  )|(?<=· )|(?<=m)|^)peer [a-z][^·`\x1b]*?(?=$| ·|\x1b)"
)
_STEWARDS = (
    "invite", "admit", "approve", "deny", "halt", "resume", "revoke", "audit", "steward", "charter",
    "goal add", "goal retire", "link remove", "network show", "squad",
)  # fmt: skip
_FOUNDING = ("join", "network create", "init")
_ANYWHERE = (*_FOUNDING, "import", "help", "demo", "simulate", "completion")


def completed(text: str, context: click.Context) -> str:
    """`text` with its commands fit for pasting after the command of this context."""
    given = context.meta.get(GIVEN, {})
    options = {name: given.get(f"{name[2:]}_option") for name in ("--home", "--network", "--as")}
    if not any(options.values()):
        return text
    running = context.command_path.partition(" ")[2]
    return COMMANDS.sub(lambda found: _completed(found[0], options, running), text)


def _completed(command: str, given: dict[str, str | None], running: str) -> str:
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
