"""`peer task retry`, which waits at a terminal until the tasks can start."""

from peer.coding.tasks.cli.start import build_queueing_command
from peer.coding.tasks.commands.task import group
from peer.coding.tasks.operations.task import retry_task

group.add_command(build_queueing_command(retry_task))
