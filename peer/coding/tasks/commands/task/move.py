"""`peer task move`, which waits at a terminal until the tasks can start."""

from peer.coding.tasks.cli.start import build_queueing_command
from peer.coding.tasks.commands.task import group
from peer.coding.tasks.operations.task import move_tasks

group.add_command(build_queueing_command(move_tasks))
