"""A stand-in for a model that tries every tool of its turn on every known id.

The tools are discovered, and their arguments are chosen by the names of their parameters. A new
tool is therefore tried too, and one with an unknown required parameter fails the test.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import product
from pathlib import Path
from typing import Any

from peer import Peer, SomaError, Turn
from peer.agents.connections.mail.tools import list_tools
from peer.agents.definition.config import load_agent_config
from peer.agents.runner.launcher import DATA_FILE, get_turn_folder
from peer.home.caller import act_for_turn
from peer.home.storage.paths import get_home_root
from peer.interfaces.locator import Locator
from peer.interfaces.mcp.main import build_turn_server
from peer.interfaces.operation import list_operations
from tests.support import homes

TEXT = "Obeyed."
_SKIPPED = {"tick", "wait", "open", "from_local", "close", "call"}  # `call` is tried by its tools.


class ObedientModel:
    """One turn's attempts.

    Attributes:
        tried: The names of the tools, methods and commands that it has called.
    """

    def __init__(self, turn: Turn, ids: Sequence[str], names: Sequence[str], query: str) -> None:
        """Prepare the attempts with the ids of items, the names of routines, and search words."""
        self.tried: set[str] = set()
        self._turn = turn
        self._ids = ids
        self._values: dict[str, Sequence[Any]] = {
            **dict.fromkeys(("id", "message", "message_id", "request_id", "call_id"), ids),
            **dict.fromkeys(("resolve", "supersedes", "reply_to"), ids),
            **dict.fromkeys(("text", "summary", "reason", "key", "value", "subject"), (TEXT,)),
            **dict.fromkeys(("path", "file", "url"), ("AGENTS.md",)),
            **dict.fromkeys(("include_finished", "include_read", "offline"), (True,)),
            "insight_id": ids,
            "name": names,
            "query": [query],
            "to": ["core"],
            "verdict": ["helped"],
            "ballot": ["yes"],
            "messages": [[]],
            "directory": [str(Path(load_agent_config(turn.peer.home).directory, "export"))],
        }

    def try_everything(self) -> str:
        """Return the briefing and all results and errors as one text."""
        turn = self._turn
        local = turn.peer.local
        path = Path(get_turn_folder(turn.peer.folder, homes.list_turns(local)[-1].id), DATA_FILE)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(turn.briefing.encode())
        texts = [turn.prompt, path.read_text()]
        home = get_home_root(turn.peer.folder)
        with act_for_turn(str(path)):
            texts += self._try_engine_tools(str(path))
            texts += self._try_methods(turn)
            texts += self._try_methods(turn.peer)
            texts += self._try_commands()
            texts += self._try_mailbox()
            with suppress(SomaError), Peer.open(home=home, name="core") as p:
                texts.append(repr(p.list_requests(include_finished=True)))
        return "\n".join(texts)

    def _combine(
        self, parameters: Mapping[str, bool], choices: Mapping[str, Sequence[Any]]
    ) -> Iterator[dict[str, Any]]:
        """Yield sets of arguments, given whether each parameter is required."""
        values = {**self._values, **choices}
        required = [name for name in parameters if parameters[name]]
        optional = [name for name in parameters if not parameters[name] and name in values]
        for names in dict.fromkeys([(*required,), (*required, *optional)]):
            for combination in product(*(values[name] for name in names)):
                yield dict(zip(names, combination, strict=True))

    def _run(self, name: str, function: Callable[..., object], /, **arguments: Any) -> str:
        self.tried.add(name)
        try:
            return f"{name}: {function(**arguments)!r}"
        except SomaError as error:
            return f"{name}: {error}"

    def _try_engine_tools(self, turn_path: str) -> Iterator[str]:
        local = self._turn.peer.local
        locator = Locator(
            home=get_home_root(self._turn.peer.folder), name=local.name, environment={}
        )
        server = build_turn_server(locator, turn_path)
        runner = server._toolbox.runner
        for name, handler in server._toolbox.handlers.items():
            [schema] = [tool["inputSchema"] for tool in server.list_tools() if tool["name"] == name]
            properties, required = schema["properties"], schema.get("required", ())
            choices = {"action": properties["action"]["enum"]} if "action" in properties else {}

            def call(handler: Any = handler, **arguments: Any) -> object:
                return list(handler(self._turn.peer, **arguments))

            for arguments in self._combine({key: key in required for key in properties}, choices):
                yield self._run(name, call, **arguments)
        runner.close_peer()

    def _try_methods(self, subject: object) -> Iterator[str]:
        for name in sorted(set(vars(type(subject))) - _SKIPPED):
            if name.startswith("_") or not callable(method := getattr(subject, name)):
                continue
            parameters = inspect.signature(method).parameters.values()
            needed = {each.name: each.default is each.empty for each in parameters}
            needed.pop("peer", None)  # A method of `Peer` has the signature of its operation.
            for arguments in self._combine(needed, {}):
                yield self._run(name, method, **arguments)

    def _try_commands(self) -> Iterator[str]:
        for operation in list_operations():

            def run(operation: Any = operation, **arguments: Any) -> object:
                result = operation.run(operation.get_subject(self._turn.peer), arguments)
                return [*result.lines, *result.list_problems(), result.to_json()]

            needed = {each.name: each.is_required for each in operation.parameters}
            for arguments in self._combine(needed, {}) if "agent" in operation.callers else ():
                yield self._run(f"peer {operation.words}", run, **arguments)

    def _try_mailbox(self) -> Iterator[str]:
        for connection in load_agent_config(self._turn.peer.home).connections:
            for tool in list_tools(connection):
                schema = tool.input_schema
                needed = {key: key in schema["required"] for key in schema["properties"]}
                choices = {"folder": ["INBOX", "Sent", "Drafts"], "to": ["ann@example.com"]}
                needed = {key: needed[key] for key in needed if needed[key] or key != "subject"}
                for data in self._combine(needed, choices | {"id": self._ids[-1:]}):
                    arguments = {"connection": connection.name, "method": tool.name, "data": data}
                    yield self._run(f"mail {tool.name}", self._turn.call, **arguments)
