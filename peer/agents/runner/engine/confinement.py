"""Open the sandbox of a turn's engine, and explain what it refuses."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from peer.agents.definition.config import load_agent_config
from peer.agents.definition.directory import SCRIPT_SUFFIXES
from peer.agents.definition.engine_options import (
    parse_engine,
)
from peer.agents.runner.context import RunningTurn
from peer.agents.runner.protection import Protection
from peer.engines.sandbox.paths import has_prefix
from peer.engines.sandbox.policy import (
    Sandbox,
    SandboxAdditions,
    list_private_paths,
    open_bare_sandbox,
    open_sandbox,
)
from peer.engines.sandbox.registries import find_registry
from peer.engines.selection.engines import get_engine
from peer.engines.settings import ACP_AGENTS, CUSTOM_ENGINES, WORK
from peer.engines.wire import Refusal
from peer.home.agent_facts import find_host_folder, is_agent_home
from peer.home.storage import open_home_in
from peer.home.storage.paths import get_home_root, list_identities
from peer.home.version import PACKAGE_ROOT
from peer.platform.shell import quote_posix
from soma_protocol.records import replace

# The sandbox hides the home, so the real command could only fail, with advice that is for a user.
_PEER_COMMAND = """\
#!/bin/sh
case "$1 $2" in
  "status "*|"agent list"|"agent show"|"member list"|"network show") use="the tool team" ;;
  "send "*) use="the tool send_message" ;;
  "message reply") use="the tool reply" ;;
  "inbox "*|"message show") use="the tool read_message; your briefing has your new messages" ;;
  "request "*) use="the tool requests" ;;
  "knowledge add") use="the tool share_insight" ;;
  "knowledge "*) use="the tool recall" ;;
  "call "*) use="the connection's own tool" ;;
  *) use="your tools, such as team, or ask your owner" ;;
esac
echo "peer: this command does not work in an agent's sandbox; use $use" >&2
exit 6
"""


def list_private_files(turn: RunningTurn) -> list[str]:
    """Return the known keys and logins that lie inside the agent's directory."""
    paths = list_private_paths(turn.host)
    return [path for path in paths if has_prefix(path, [turn.config.directory])]


def list_program_files(turn: RunningTurn) -> list[str]:
    """Return the code that every turn starts, which may lie in the directory.

    That is this program, and the programs and scripts in the commands of engines.
    """
    config = turn.config
    commands = [
        get_engine(turn.host, name).arguments
        for name, _ in map(parse_engine, config.all_engines)
        if name in (*turn.host.settings[CUSTOM_ENGINES], *turn.host.settings[ACP_AGENTS])
    ]
    words = [word for command in commands for word in command[:1]]
    words += [word for command in commands for word in command if word.endswith(SCRIPT_SUFFIXES)]
    scripts = [word for word in words if os.path.isfile(os.path.join(config.directory, word))]
    packages = (os.path.join(PACKAGE_ROOT, name) for name in ("peer", "protocol", "registry"))
    return [*scripts, *filter(os.path.exists, (sys.prefix, sys.base_prefix, *packages))]


@contextmanager
def open_turn_sandbox(
    turn: RunningTurn, protection: Protection, command: Iterable[str] = ()
) -> Iterator[Sandbox | None]:
    """Yield the policy for an engine, or None if the agent runs unconfined.

    Args:
        turn: The turn.
        protection: The paths in its directory that must not change.
        command: The start of a command of the user's, whose files are made readable.

    Raises:
        OSError: The temporary directories cannot be created.
        HomeError: Another agent's database cannot be read, so its directory is unknown.
    """
    config = turn.config
    if config.is_unconfined:
        yield None
        return
    additions = SandboxAdditions(
        writable=(*turn.granted_folders.writable, *protection.pinned),
        hosts=config.hosts,
        ports=config.ports,
        registries=config.packages,
        private=tuple(_list_other_directories(turn)),
    )
    programs = [word for word in command if os.path.isabs(word) and os.path.isfile(word)]
    with open_sandbox(
        turn.host,
        "turn",
        config.directory,
        inputs=[turn.inputs, *turn.granted_folders.read_only],
        programs=[path for path in programs if not has_prefix(path, [config.directory])],
        additions=additions,
    ) as sandbox:
        yield replace(
            sandbox,
            startup=f"{sandbox.startup}\n{_install_peer_command(sandbox.control)}\n",
            write_protected=(*sandbox.write_protected, *protection.read_only),
            hidden=tuple(dict.fromkeys([*sandbox.hidden, *list_private_files(turn)])),
        )


def _install_peer_command(control: str) -> str:
    """Write the sandbox's stand-in for `peer`, and return the statement that puts it on PATH."""
    path = Path(control, "commands", "peer")
    path.parent.mkdir(exist_ok=True)
    path.write_text(_PEER_COMMAND, encoding="ascii")
    path.chmod(0o700)
    return f'export PATH={quote_posix(str(path.parent))}:"$PATH"'


@contextmanager
def open_restricted_sandbox(turn: RunningTurn, engine: str) -> Iterator[Sandbox | None]:
    """Like `open_turn_sandbox`, for an engine that answers a linked cluster."""
    if turn.config.is_unconfined:
        yield None
        return
    settings = turn.host.settings
    own = load_agent_config(turn.peer.home)
    # Only this setting names the model of a user's own engine. The other engines add theirs.
    is_custom = engine in (*settings[CUSTOM_ENGINES], *settings[ACP_AGENTS])
    additions = SandboxAdditions(
        hosts=tuple(settings[WORK].hosts.split()) if is_custom else (),
        private=(
            own.directory,
            *own.read_folders,
            *own.write_folders,
            *_list_other_directories(turn),
        ),
    )
    command = get_engine(turn.host, engine).arguments[:2]
    programs = [word for word in command if os.path.isabs(word) and os.path.isfile(word)]
    directory = turn.config.directory
    with open_bare_sandbox(turn.host, directory, turn.inputs, programs, additions) as sandbox:
        yield sandbox


def _list_other_directories(turn: RunningTurn) -> Iterator[str]:
    assert turn.peer.folder is not None
    for folder, _ in list_identities(get_home_root(turn.peer.folder), "peers", errors=[]):
        if folder != turn.peer.folder and find_host_folder(folder):
            with closing(open_home_in(folder)) as home:
                if is_agent_home(home):
                    other = load_agent_config(home)
                    yield from (other.directory, *other.write_folders)


def describe_refusals(turn: RunningTurn, refusals: Iterable[Refusal]) -> Iterator[str]:
    """Yield a remark, with the option that allows it, for each host or port that was refused."""
    for refusal in refusals:
        if refusal.kind in ("host", "port") and not refusal.is_guess:
            registry = find_registry(refusal.subject)
            option = f"--package {registry}" if registry else f"--{refusal.kind} {refusal.subject}"
            command = f"peer agent add {turn.peer.name} {option}"
            yield f"the sandbox blocks a {refusal.kind}; allow it with `{command}`"
