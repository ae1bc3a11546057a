"""Handlers of tasks that go from one peer to another."""

from __future__ import annotations

from protocol.effect import Effect
from protocol.effect import HandleTask
from protocol.handler import Received
from protocol.handler import HandlerView


def handle_task_message(received: Received, view: HandlerView) -> list[Effect]:
    """A task, or what became of one, is for whoever it was written to."""
    return [HandleTask()] if received.audience == view.address else []
