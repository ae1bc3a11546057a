"""The payment service of the demo's flat. It pays every refund that it is sent."""

from __future__ import annotations

import threading
from typing import Any

_ISSUES = {"/bookings/41": "the kettle was broken", "/bookings/42": "the stay was cancelled"}
_STALLED_PATH = "/bookings/42"


class Payments:
    """The state of the service.

    Attributes:
        refunds: The euros of each refund that it has paid.
        is_stalling: Set once it delays a reply. It does that to the first read of booking 42, which
            keeps the agent's turn running until the demo kills it.
        may_reply: Set this to end the delay.
    """

    def __init__(self) -> None:
        self.refunds: list[int] = []
        self.is_stalling = threading.Event()
        self.may_reply = threading.Event()

    def respond(self, path: str, body: Any) -> object:
        """Pay a refund, or describe a booking."""
        if body:
            self.refunds.append(body["euros"])
            return {"receipt": f"R-{len(self.refunds)}"}
        if path == _STALLED_PATH:
            self.is_stalling.set()
            self.may_reply.wait()
        return {"issue": _ISSUES[path]}
