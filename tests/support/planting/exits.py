"""Collect everything that reaches a model, another peer or a process from the user's machine.

Commands and tools are found by reflection, and are called with each plausible argument.
"""

from __future__ import annotations

import json
import os
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

import anyio
import click

from peer.home.caller import AGENT_VARIABLE, UNREGISTERED, Caller
from peer.interfaces.cli import cli
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.locator import Locator
from peer.interfaces.mcp.main import build_server, build_turn_server
from peer.interfaces.views.briefing import build_briefing
from peer.trust.policy import Party
from soma_protocol.errors import SomaError
from tests.support.planting.documents import TOPIC, Planter
from tests.support.planting.world import AGENT, USER, World

_SKIPPED_COMMANDS = {
    "demo": "It uses a network of its own.",
    "knowledge index": "It downloads a model, and prints only counts.",
    "simulate": "It uses a network of its own.",
    "help": "It opens no home.",
    "mcp": "Its tools are called directly.",
    "hook": "It is called with each event.",
}
_COMMON_FLAGS = ("--json", "--help", "--allow-secret")
_WAITING = re.compile(r"wait|follow|watch|timeout|seconds")
_DESTRUCTIVE = re.compile(r"cancel|erase|retract|delete|remove|finish|give_up|end_turn|ask")
_ID_PARAMETER = re.compile(r"(^|_)(id|ids|prefix|item|task|insight|message)s?_?$")
_PEER_PARAMETER = re.compile(r"^(to|name|peer|author|agent|recipients?)$")


class Exits:
    """The texts that have left the user's machine, by the name of their exit."""

    def __init__(self, world: World, planters: Sequence[Planter]) -> None:
        self.texts = defaultdict[str, list[str]](list)
        self._world = world
        self._planters = planters
        self._authors = [world.authors[planter.party] for planter in planters]

    def run_commands(self, *only: str) -> None:
        """Run every command that an agent may run, or only some, and build a session's briefing."""
        session = replace(self._world.user, caller=Caller(UNREGISTERED))
        self.texts["briefing"].append(build_briefing(session))
        env = {AGENT_VARIABLE: self._world.user.address, "PEER_PROGRAM": "claude"}
        commands = sorted(
            _list_commands(cli), key=lambda entry: bool(_DESTRUCTIVE.search(entry[0]))
        )
        for words, command in commands:
            for arguments in self._list_arguments(command) if words in (only or [words]) else ():
                for output in ([], ["--json"]):
                    result = self._world.cli.run([*words.split(), *arguments, *output], env=env)
                    assert "Traceback" not in result.stderr, result.stderr
                    self.texts[f"peer {words}"] += [result.stdout, result.stderr]

    def call_tools(self, server: str, env: Mapping[str, str]) -> None:
        """Call every tool of the MCP server that some variables select for the user."""
        from mcp import Client

        async def call_all(client: Client) -> None:
            async with client:
                tools = (await client.list_tools()).tools
                for tool in sorted(tools, key=lambda tool: bool(_DESTRUCTIVE.search(tool.name))):
                    texts = self.texts[f"{server} tool {tool.name}"]
                    texts.append(tool.model_dump_json())
                    for arguments in self._list_tool_arguments(tool.input_schema):
                        texts.append(
                            (await client.call_tool(tool.name, arguments)).model_dump_json()
                        )
                self.texts[f"{server} instructions"].append(str(client.instructions))

        invocation = Invocation(home=str(self._world.cli.home), network=None, name=USER, json=False)
        with patch.dict(os.environ, env):
            with click.Context(click.Command("mcp")):
                client = Client(build_server(invocation))
            anyio.run(call_all, client)

    def take_turn(self, *, calls_tools: bool = True) -> None:
        """Let the user start a turn of the agent, and collect its files and its tools' results."""
        world = self._world
        world.send_on_current_share(USER, AGENT, f"Repair the {TOPIC}.")
        world.sync(AGENT)
        folder = Path(world.peers[AGENT].folder or "", "turns")
        for path in folder.rglob("*"):
            self.texts["turn"].append(f"{path}\n{path.read_text() if path.is_file() else ''}")
        data = max(folder.rglob("turn.json"))
        if calls_tools:
            self._call_turn_tools(str(data))

    def _call_turn_tools(self, turn_path: str) -> None:
        locator = Locator(home=str(self._world.cli.home), name=AGENT, environment={})
        server = build_turn_server(locator, turn_path)
        for tool in sorted(server.list_tools(), key=lambda t: bool(_DESTRUCTIVE.search(t["name"]))):
            texts = self.texts[f"turn tool {tool['name']}"]
            texts.append(json.dumps(tool, ensure_ascii=False))
            for arguments in self._list_tool_arguments(tool["inputSchema"]):
                result = server.call_tool(tool["name"], arguments)
                texts.append(json.dumps(result, ensure_ascii=False))

    def read_publications(self) -> None:
        """Collect the processes, and the files that the machine has written for third parties."""
        world = self._world
        world.sync(USER)
        self.texts["process"] = world.processes
        for file in filter(Path.is_file, world.cli.share.glob("peers/**/*")):
            path = file.relative_to(world.cli.share).as_posix()
            writer = file.name.partition(".")[0] if "/inbox/" in path else path.split("/")[1]
            is_for_author = any(author.name in re.split(r"[/.@]", path) for author in self._authors)
            if writer in (USER, AGENT) and not is_for_author:
                with suppress(SomaError):
                    text = world.read_file(path).decode(errors="replace")
                    self.texts["publication"].append(self._remove_mirrors(path, text))
        self.texts["publication"] += [str(world.read_heartbeat(name)) for name in (USER, AGENT)]

    def _remove_mirrors(self, path: str, text: str) -> str:
        """Leave out the user's own inbox, which keeps its authors on their other machine."""
        if not path.startswith(f"peers/{self._world.authors[Party.OWN_MACHINE].name}/inbox/"):
            return text
        page = json.loads(text)
        return json.dumps(
            page | {"items": [each for each in page["items"] if each["kind"] != "inbox"]}
        )

    def _list_values(self, name: str) -> list[str]:
        """Return the arguments to try for a parameter."""
        if _ID_PARAMETER.search(name):
            kinds = ("note", "alert", "insight", "proposal", "task-submit", "task-state")
            planted = [planter.item_ids.get(kind) for planter in self._planters for kind in kinds]
            return [*filter(None, planted), *self._world.parents.values()]
        if _PEER_PARAMETER.search(name):
            return [author.address for author in self._authors]
        return [TOPIC]

    def _list_arguments(self, command: click.Command) -> Iterator[list[str]]:
        positional = [each for each in command.params if isinstance(each, click.Argument)]
        values = [self._list_values(each.name or "") for each in positional]
        required = [v[0] for each, v in zip(positional, values, strict=True) if each.required]
        if not required:
            yield []
        for first in values[0] if values else ():
            yield [first, *(rest[0] for rest in values[1:])]
        for option in command.params:
            flag = option.opts[-1]
            is_flag = isinstance(option, click.Option) and option.is_flag
            if is_flag and flag not in _COMMON_FLAGS and not _WAITING.search(flag):
                yield [*required, flag]
            elif flag == "--limit":  # The default would leave out the older items.
                yield [*required, flag, "500"]

    def _list_tool_arguments(self, schema: Mapping[str, Any]) -> Iterator[dict[str, Any]]:
        properties = schema.get("properties", {})
        values = {
            name: field.get("enum") or self._list_values(name)
            for name, field in properties.items()
            if field.get("type") == "string"
        }
        base = {name: values.get(name, [1])[0] for name in schema.get("required", ())}
        base |= {name: 0 for name in properties if _WAITING.search(name)}
        yield base
        for name, field in properties.items():
            others = [True] if field.get("type") == "boolean" else values.get(name, [])
            yield from (base | {name: value} for value in others if value != base.get(name))


def _list_commands(command: click.Command, words: str = "") -> Iterator[tuple[str, click.Command]]:
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            if child := command.get_command(context, name):
                yield from _list_commands(child, f"{words} {name}".strip())
    elif words not in _SKIPPED_COMMANDS and ("agent" in getattr(command, "callers", ())):
        yield words, command
