"""Derive a command of the bot from each operation that has the caller `chat`.

The command is the operation's last word, or all of its words joined by underscores if that is
taken; operations on tasks choose first. Its arguments follow in order, and the last one takes the
rest of the message. A chat can set no option other than a text, and cannot run an operation that
signs.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import Any

from click import unstyle

from peer.home.local_peer import LocalPeer
from peer.interfaces.operation import Operation, list_tool_operations
from peer.interfaces.parameters import Parameter
from soma_protocol.errors import UsageError

ChatOperation = Operation[Any, ..., Any]


def list_chat_operations(taken: Collection[str]) -> dict[str, ChatOperation]:
    """Return the operations of the chat by command, such as `/tell`, avoiding the taken ones."""
    commands: dict[str, ChatOperation] = {}
    operations = list_tool_operations("chat")
    for operation in sorted(operations, key=lambda each: each.words.split()[0] != "task"):
        if not operation.signs:
            command = f"/{operation.words.split()[-1]}"
            if command in commands or command in taken:
                command = f"/{operation.words.replace(' ', '_')}"
            commands[command.replace("-", "_")] = operation
    return commands


def describe_operations(commands: dict[str, ChatOperation]) -> Iterator[str]:
    """Yield the usage and the summary of each command, for the bot's help."""
    for command, operation in commands.items():
        yield f"{_format_usage(command, operation)}: {operation.description.splitlines()[0]}"


def run_operation(
    peer: LocalPeer,
    operation: ChatOperation,
    text: str,
    message_id: str,
    mark_used: Callable[[], None] = lambda: None,
) -> str:
    """Run the command that a chat message consists of, and return the reply.

    Args:
        peer: The local peer.
        operation: The operation that the message's first word names.
        text: The whole message.
        message_id: Passed to an operation that has the parameter `chat_message`, and then must
            apply each message only once.
        mark_used: Called in a transaction before any other change, which a crash must not repeat.

    Raises:
        SomaError: The arguments are invalid, or the operation has failed.
    """
    parameters = _list_parameters(operation)
    command, *values = text.split(maxsplit=len(parameters) or 1)
    if not sum(each.is_required for each in parameters) <= len(values) <= len(parameters):
        raise UsageError(f"send {_format_usage(command, operation)}")
    arguments: dict[str, object] = {
        parameter.name: value.split() if parameter.is_multiple else value
        for parameter, value in zip(parameters, values, strict=False)
    }
    if any(parameter.name == "chat_message" for parameter in operation.parameters):
        arguments["chat_message"] = message_id
    elif not operation.is_query:
        with peer.home.transaction():
            mark_used()
    result = operation.run(peer, arguments, "chat")
    lines = [*result.lines, *result.list_problems()]
    result.confirm_shown()
    return unstyle("\n".join(lines))


def _list_parameters(operation: ChatOperation) -> list[Parameter]:
    return [each for each in operation.parameters if not each.is_option or each.details.is_text]


def _format_usage(command: str, operation: ChatOperation) -> str:
    words = [command]
    for parameter in _list_parameters(operation):
        name = parameter.details.metavar or parameter.name.upper()
        words.append(name if parameter.is_required else f"[{name}]")
    return " ".join(words)
