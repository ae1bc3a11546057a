"""The message handler for the submissions, records and events of tasks."""

from __future__ import annotations

from soma_protocol.effect import Effect, HandleTask
from soma_protocol.handler import HandlerView, Received


def handle_task_message(received: Received, view: HandlerView) -> list[Effect]:
    """Return the action that processes a received message about a task.

    Nothing is returned if the message is not addressed to this peer.
    """
    return [HandleTask()] if received.audience == view.address else []
