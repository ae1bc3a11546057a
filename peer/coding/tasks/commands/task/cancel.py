"""`peer task cancel`, which succeeds only once the task's coordinator has confirmed it."""

from typing import Any

from peer.coding.tasks.commands.task import group
from peer.coding.tasks.operations.task import await_cancellation, cancel_task
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.operation_commands import build_command, print_operation_result


def _cancel(invocation: Invocation, /, **arguments: Any) -> None:
    peer = invocation.open_context()
    result = cancel_task.run(peer, arguments)
    is_plan = bool(arguments.get("plan"))
    print_operation_result(invocation, await_cancellation(peer, result, is_plan=is_plan))


group.add_command(build_command(cancel_task, _cancel))
