"""The engine for model APIs and local models. Its program is `peer.engines.api`."""

from __future__ import annotations

import json
import os
import shutil
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

from peer.engines.interface.driver import DriverEngine
from peer.engines.interface.engine import EngineRequest
from peer.engines.providers import Provider
from peer.engines.sandbox.launch import Launch, launch_in_sandbox
from peer.home.storage.paths import write_private
from peer.home.version import python_command
from peer.platform import encoding, workspace_tools
from peer.platform.programs import find_program
from soma_protocol.records import field_names, replace

_READ_TOOLS = ("read_file", "search_files")
# By their names in `work.tools`. A rule such as `Bash(make:*)` is not enforced, so it grants
# nothing.
_GRANTED_TOOLS = {"Bash": "shell", "Edit": "edit_file", "Write": "write_file"}


class ApiEngine(DriverEngine):
    """The `Engine` for one model provider."""

    program = sys.executable
    uses_price_list = True
    install_hint = "allow pay-per-token usage with `peer config set api.paid yes`"

    def __init__(self, provider: Provider) -> None:
        self._provider = provider
        self.login_command = f"peer config set {provider.section}.key FILE"
        # The tools run on this interpreter, which the sandbox must therefore be able to read.
        self.arguments: Sequence[str] = (os.path.realpath(sys.executable),)

    def find_default_model(self) -> str:
        """Return the provider's configured model."""
        return self._provider.model

    def launch(self, turn: EngineRequest) -> Launch:
        """Return the command of the agent's loop, which starts its tools in `turn.sandbox`."""
        task_folder = os.path.dirname(turn.folder if turn.is_task else turn.state_directory)
        environment = turn.program_environment()
        names = _select_tools(turn)
        tools = None if turn.defers_sandbox else self._launch_tools(turn, names)
        instructions = os.path.join(task_folder, "instructions.md") if turn.instructions else ""
        if instructions:
            write_private(instructions, turn.instructions.encode(errors="replace"), durable=False)
        job = {
            "instructions": instructions,
            "log": os.path.join(task_folder, f"session-{turn.session}.jsonl"),
            "session": turn.session,
            "resumed": turn.resumed,
            "provider": {name: getattr(self._provider, name) for name in field_names(Provider)},
            "prices": {name: getattr(turn.prices, name) for name in field_names(turn.prices)},
            "model": turn.model,
            "has_hooks": turn.has_hooks,
            "is_task": turn.is_task,
            "server": [*turn.server],
            "server_address": turn.server_address,
            "budget_micro_usd": turn.budget_micro_usd,
            "tool_names": names,
            "known_files": {
                path: workspace_tools.hash_text(text) for path, text in turn.shown_files
            },
            "tools": tools and _describe_launch(tools, environment),
        }
        command = [*python_command("peer.engines.api"), json.dumps(job)]
        return Launch(command, task_folder, environment)

    def encode_sandbox(self, turn: EngineRequest) -> str:
        """Return the command of the file and shell tools as an object, unlike a note."""
        tools = self._launch_tools(turn, _select_tools(turn))
        return json.dumps({"tools": _describe_launch(tools, {})}) + "\n"

    def has_system_prompt(self) -> bool:
        """Return True."""
        return True

    def find_peer_tool(self, tool: str) -> str:
        """Return the name of any tool but the file and shell tools."""
        return "" if tool in (*_READ_TOOLS, *_GRANTED_TOOLS.values()) else tool

    def escape_mentions(self, text: str) -> str:
        """Return a text unchanged, because the driver expands nothing."""
        return text

    def encode_hook_reply(self, hook_input: Mapping[str, object], context: str) -> str:
        """Return the reply as an object, which distinguishes it from a note."""
        return json.dumps({"context": context}) + "\n"

    def _launch_tools(self, turn: EngineRequest, names: Sequence[str]) -> Launch:
        """Return the command of the process that runs the file and shell tools."""
        python = [*self.arguments, "-I", "-S"]
        shell = find_program("bash") or find_program("sh") or "/bin/sh"
        if turn.sandbox is not None and turn.sandbox_mode == "on":
            program = Path(turn.sandbox.control, "workspace_tools")
            readable = (*turn.sandbox.readable, *install_tools(program))
            command = [*python, str(program), shell, *turn.sandbox.writable]
            return launch_in_sandbox(replace(turn.sandbox, readable=readable), command, {})
        if "shell" in names:  # The task runs unconfined.
            environment = {**turn.environment, **turn.server_environment}
            command = [*python_command(workspace_tools.__name__), shell]
            return Launch(command, turn.folder, environment)
        command = [
            *python_command("peer.engines.api.guarded_tools"),
            turn.folder,
            turn.inputs,
            *turn.read_folders,
        ]
        return Launch(command, turn.folder, turn.environment)

    def login_environment(self) -> dict[str, str]:
        """Return the variable with the provider's key, if it has one."""
        return {name: value for name, value in os.environ.items() if name == self._provider.key}


def install_tools(directory: Path) -> list[str]:
    """Make a directory that Python runs as the tools, and return the libraries that it links to."""
    package = directory / "peer" / "platform"
    package.mkdir(parents=True, exist_ok=True)
    shutil.copy(workspace_tools.__file__, directory / "__main__.py")
    shutil.copy(encoding.__file__, package)
    specs = filter(None, map(find_spec, ("chardet", "webencodings")))
    libraries = [Path(spec.origin or "").parent for spec in specs]
    # The compiled part of chardet lies beside its package.
    libraries += {path for library in libraries for path in library.parent.glob("*__mypyc.*")}
    for library in libraries:
        with suppress(FileExistsError):
            (directory / library.name).symlink_to(library.resolve())
    return [str(library.resolve()) for library in libraries]


def _describe_launch(launch: Launch, own_variables: Mapping[str, str]) -> dict[str, object]:
    """Return a launch for the driver, with only the names of the variables that it has itself.

    Other users can read the driver's command line.
    """
    variables = launch.environment
    inherited = [name for name, value in own_variables.items() if variables.get(name) == value]
    return {
        "command": [*launch.command],
        "directory": launch.directory,
        "inherited": inherited,
        "variables": {name: value for name, value in variables.items() if name not in inherited},
    }


def _select_tools(turn: EngineRequest) -> list[str]:
    """Return the file and shell tools that the task's rights and the owner's settings allow."""
    if not turn.has_tools:
        return []
    granted = [tool for rule, tool in _GRANTED_TOOLS.items() if rule in turn.tools]
    return [*_READ_TOOLS, *(tool for tool in granted if tool != "shell" or turn.has_shell)]
