"""Start an agent program that runs inside the sandbox as a whole, together with its login.

Such a program never sees the user's own configuration directory, which holds other sessions and in
which a hook would escape the sandbox. It gets two directories instead. The *state directory* keeps
its sessions for as long as the task exists; no process outside the sandbox opens a file in it. The
*private directory* holds generated settings and the copy of a login. It is new for each launch, so
no earlier agent can have planted a link in it, and it is deleted when the attempt ends.
"""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import PurePath

from peer.engines.file_names import AGENT_LOGIN
from peer.engines.interface.engine import EngineRequest
from peer.engines.sandbox.launch import Launch, launch_in_sandbox
from peer.engines.sandbox.paths import has_prefix
from peer.engines.sandbox.policy import allow_endpoints
from peer.engines.sandbox.probe import SANDBOX_REMEDY
from peer.home.storage.paths import make_private_folder
from peer.home.text import one_line
from peer.platform.programs import require_program
from soma_protocol.errors import UsageError
from soma_protocol.records import record, replace

_MAX_QUOTED_ERROR_CHARS = 150  # A task's error is cut after 300, and the fix must survive that.
_BLOCKED_HOST = re.compile(
    r"network allowlist|blocked-by-allowlist|(proxy|tunnel|connect)\b.{0,40}\b403|^\W*forbidden\W*$"
    r"|ENOTFOUND|EAI_AGAIN|name resolution|network is unreachable|fetch failed|connection error"
    r"|(cannot|unable to) connect|error sending request",
    re.IGNORECASE,
)
_HOST_FIX = "if the sandbox blocked the model's host, add it with `peer config set work.hosts HOST`"


@record(kw_only=True)
class AgentSetup:
    """The additions to a task's sandbox that an agent program needs.

    Attributes:
        variables: Its environment variables, including those of its login.
        endpoints: The URLs of its model and of the service that renews its login.
        writable: Further paths that it can write.
        readable: Further paths that it can read.
        write_protected: Paths inside the writable ones that it cannot change.
        hidden: Paths inside the writable ones that it cannot see.
    """

    variables: Mapping[str, str]
    endpoints: Sequence[str] = ()
    writable: Sequence[str] = ()
    readable: Sequence[str] = ()
    write_protected: Sequence[str] = ()
    hidden: Sequence[str] = ()


def prepare_state_directory(turn: EngineRequest) -> str:
    """Create the directory for the agent's sessions, and return its resolved path.

    Raises:
        OSError: The directory cannot be created.
    """
    # On macOS, an agent can replace the directory itself. The link's target would become writable.
    if os.path.islink(turn.state_directory):
        os.unlink(turn.state_directory)
    make_private_folder(turn.state_directory)
    return os.path.realpath(turn.state_directory)


def create_private_directory(turn: EngineRequest) -> str:
    """Create a directory that no agent has seen yet, and that is deleted after the attempt.

    Raises:
        OSError: The directory cannot be created.
    """
    if turn.sandbox is None:
        parent = os.path.join(os.path.dirname(turn.state_directory), AGENT_LOGIN)
        make_private_folder(parent)
    else:
        parent = os.path.dirname(turn.sandbox.control)
    return tempfile.mkdtemp(prefix="a", dir=parent)


def list_rule_files(turn: EngineRequest, *names: str) -> list[str]:
    """Return the files to hide from a program that has no option against loading them.

    In an agent's turn, the prompt has those at the top already, and the engine may have written
    those in subdirectories. For a task, the list is empty.
    """
    if turn.is_task or turn.sandbox is None:
        return []
    paths = {
        os.path.realpath(os.path.join(parent, name))
        for parent, _, files in os.walk(turn.folder)
        for name in names
        if name in files
    }
    return sorted(
        path for path in paths if has_prefix(path, [turn.folder]) and os.path.isfile(path)
    )


def launch_whole_agent(turn: EngineRequest, command: Sequence[str], setup: AgentSetup) -> Launch:
    """Return the launch of an agent program, inside the turn's sandbox if it has one.

    Raises:
        UsageError: The turn must not run commands and has no sandbox, or an endpoint is invalid.
        OSError: The program is not installed, or the sandbox cannot be prepared.
    """
    sandbox = turn.sandbox
    if turn.sandbox_mode == "no-shell":
        # The program's file tools would reach all of the user's files.
        raise UsageError(f"this engine needs a sandbox, and there is none; {SANDBOX_REMEDY}")
    if sandbox is None:
        return Launch(command, turn.folder, {**turn.program_environment(), **setup.variables})
    program = require_program(command[0], sandbox.environment.get("PATH"))
    sandbox = replace(
        allow_endpoints(sandbox, setup.endpoints),
        writable=(*sandbox.writable, *setup.writable),
        readable=(*sandbox.readable, *setup.readable, *_list_package_paths(program)),
        write_protected=(*sandbox.write_protected, *setup.write_protected),
        hidden=(*sandbox.hidden, *setup.hidden),
        # The start-up script exports these, and must not undo the agent's variables.
        environment={
            name: setup.variables.get(name, value) for name, value in sandbox.environment.items()
        },
    )
    return launch_in_sandbox(sandbox, command, setup.variables)


def _list_package_paths(program: str) -> list[str]:
    """Return a program's file, or the packages around it if npm, pnpm or bun has installed it."""
    parts = PurePath(os.path.realpath(program)).parts
    end = parts.index("node_modules") + 1 if "node_modules" in parts else len(parts)
    return [os.path.join(*parts[:end])]


def explain_blocked_host(error: str) -> str:
    """Return an agent's error, followed by the fix if it looks like a blocked connection."""
    return append_fix(error, _HOST_FIX) if _BLOCKED_HOST.search(error) else error


def append_fix(error: str, fix: str) -> str:
    """Return the start of an agent's error, followed by a fix."""
    return f"{one_line(error, _MAX_QUOTED_ERROR_CHARS).rstrip('.')}; {fix}"
