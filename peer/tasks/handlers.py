"""Handlers of tasks that go from one peer to another."""

from __future__ import annotations

from soma_protocol.effect import Effect, HandleTask
from soma_protocol.handler import HandlerView, Received


def handle_task_message(received: Received, view: HandlerView) -> list[Effect]:
    """A task, or what became of one, is for whoever it was written to."""
    return [HandleTask()] if received.audience == view.address else []
