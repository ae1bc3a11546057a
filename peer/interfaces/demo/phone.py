"""The owner's phone, behind as much of Telegram's Bot API as the demo needs."""

from __future__ import annotations

import threading
from typing import Any, NamedTuple

USER_ID = 1
_MAX_POLL_S = 1


class ChatMessage(NamedTuple):
    """A message of the bot, with the callback data of each button by its label."""

    text: str
    buttons: dict[str, str]


class Phone:
    """One private chat with a bot.

    Attributes:
        messages: The bot's messages, oldest first.
    """

    def __init__(self) -> None:
        self.messages: list[ChatMessage] = []
        self._updates: list[dict[str, Any]] = []
        self._update_added = threading.Condition()

    def type(self, text: str) -> None:
        """Send the bot a text."""
        self._add_update(message={"chat": {"id": USER_ID}, "text": text})

    def press(self, label: str) -> None:
        """Press the latest button with a label."""
        data = [each.buttons[label] for each in self.messages if label in each.buttons][-1]
        user = {"id": USER_ID}
        self._add_update(callback_query={"from": user, "message": {"chat": user}, "data": data})

    def respond(self, path: str, body: Any) -> object:
        """Answer a call of the bot. Methods other than these two only succeed."""
        result: object = True
        if path.endswith("/sendMessage"):
            rows = body.get("reply_markup", {}).get("inline_keyboard", [])
            buttons = {key["text"]: key["callback_data"] for row in rows for key in row}
            self.messages.append(ChatMessage(body["text"], buttons))
        elif path.endswith("/getUpdates"):
            with self._update_added:
                timeout_s = min(body.get("timeout", 0), _MAX_POLL_S)
                result = self._update_added.wait_for(
                    lambda: self._updates[body["offset"] :], timeout_s
                )
        return {"ok": True, "result": result}

    def _add_update(self, **content: object) -> None:
        with self._update_added:
            self._updates.append({"update_id": len(self._updates), **content})
            self._update_added.notify_all()
