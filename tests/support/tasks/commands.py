"""Shorthands for the commands that a user gives to a task."""

from __future__ import annotations

from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission.commands import submit_command
from peer.home.local_peer import LocalPeer
from tests.support.homes import tasks as homes


def cancel_task(peer: LocalPeer, prefix: str, reason: str = "") -> Task:
    """Cancel the task with an ID prefix, as `submit_command` does. Its agent is stopped."""
    return submit_command(peer, homes.get_task(peer, prefix), "cancel", reason)


def accept_result(peer: LocalPeer, prefix: str) -> Task:
    """Accept the reviewed result of the task with an ID prefix, as `submit_command` does."""
    return submit_command(peer, homes.get_task(peer, prefix), "accept")


def reject_result(peer: LocalPeer, prefix: str, reason: str) -> Task:
    """Send the result of the task with an ID prefix back to its agent, with the reason."""
    return submit_command(peer, homes.get_task(peer, prefix), "reject", reason)


def answer_question(peer: LocalPeer, prefix: str, answer: str) -> Task:
    """Answer the question of the task with an ID prefix, so that its agent session continues."""
    return submit_command(peer, homes.get_task(peer, prefix), "answer", answer)


def retry_task(peer: LocalPeer, prefix: str) -> Task:
    """Requeue the task with an ID prefix, and the tasks that failed only because of it."""
    return submit_command(peer, homes.get_task(peer, prefix), "retry")


def add_note(peer: LocalPeer, prefix: str, text: str) -> Task:
    """Add a note for the agent that runs the task with an ID prefix, now or later."""
    return submit_command(peer, homes.get_task(peer, prefix), "tell", text)
