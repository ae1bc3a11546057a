"""The only keys that a worker types into an agent's interface.

No note, prompt or other variable text is ever typed, because an interface runs input that starts
with `/` or `!`, and takes any key for the user's answer to a dialog. The worker pastes one fixed
sentence, which sends the agent to the tool `read_notes`. It presses Enter only after the program
has displayed that sentence, and never while the user has unsent input.
"""

from __future__ import annotations

import re

from peer.extensions.tasks.terminal.relay import Screen
from peer.kernel.base.local_peer import LocalPeer

REMINDER = "Call the tool read_notes, then continue. When the task is done, call the tool finish."
_ECHO_TIMEOUT_MS = 30_000
_SETTLE_MS = 1_000  # The programs discard an Enter that follows a paste or a dialog at once.
_USER_PAUSE_MS = 3_000
_MIN_REDRAW_CHARS = 20
# A terminal sends these by itself: focus, mouse, position and capability reports.
_TERMINAL_REPORT = re.compile(
    rb"\x1b(?:\[(?:[IO]|[<?>][0-9;]*\$?[a-zA-Z]|[0-9;]*[Rnt])|[\]P_][^\x07\x1b]*(?:\x07|\x1b\\))"
)
# Enter and Ctrl-C empty the input line. The second form is the kitty keyboard protocol's.
_CLEARING_KEY = re.compile(rb"(?:[\r\x03]|\x1b\[(?:13(?:;1)?|99;5)u)(?:\x1b\[[0-9;]*:3u)*$")


class Keyboard:
    """Types reminders into one run of an interface, and answers its safe start-up dialog.

    Attributes:
        has_user_input: Whether the user has pressed a key.
        is_reminder_due: Set to have the reminder typed. It is cleared once that has been submitted.
    """

    def __init__(self, peer: LocalPeer, screen: Screen, safe_dialog: str) -> None:
        self._peer = peer
        self._screen = screen
        self._dialog = "".join(safe_dialog.split())
        self._has_answered_dialog = False
        self._has_draft = False
        self._user_input_ms = self._typed_ms = peer.clock.monotonic_ms() - _ECHO_TIMEOUT_MS
        self._expected_echo = ""
        self.has_user_input = False
        self.is_reminder_due = False

    def record_user_keys(self, keys: bytes) -> None:
        """Take note of the keys that the viewer has sent."""
        if keys := _TERMINAL_REPORT.sub(b"", keys):
            self.has_user_input = True
            self._has_draft = _CLEARING_KEY.search(keys) is None
            self._user_input_ms = self._peer.clock.monotonic_ms()
            self._expected_echo = ""

    def type_pending_keys(self) -> None:
        """Take the next step of answering the dialog or of submitting the reminder."""
        now_ms = self._peer.clock.monotonic_ms()
        if now_ms - self._typed_ms < _SETTLE_MS or not (self._dialog or self.is_reminder_due):
            return
        text = "".join(self._screen.get_recent_text().split())
        if self._dialog and self._answer_dialog(text, now_ms):
            return
        if self._expected_echo and self._expected_echo in text:
            self._type(b"\r")
            self._expected_echo = ""
            self.is_reminder_due = False
        elif self.is_reminder_due and self._may_paste(now_ms):
            # The agent cannot predict the number, so its output cannot pass for the echo.
            self._expected_echo = str(int.from_bytes(self._peer.entropy.random_bytes(4)))
            self._type(f"\x1b[200~{REMINDER} ({self._expected_echo})\x1b[201~".encode())

    def _may_paste(self, now_ms: int) -> bool:
        is_awaiting_echo = self._expected_echo and now_ms - self._typed_ms < _ECHO_TIMEOUT_MS
        is_user_typing = self._has_draft or now_ms - self._user_input_ms < _USER_PAUSE_MS
        return not (is_awaiting_echo or is_user_typing)

    def _answer_dialog(self, text: str, now_ms: int) -> bool:
        """Press Enter in the safe dialog until it closes, and return whether it is open."""
        is_redrawn = self._has_answered_dialog and len(text) >= _MIN_REDRAW_CHARS
        if self.has_user_input or (is_redrawn and self._dialog not in text):
            self._dialog = ""
        elif self._has_answered_dialog or self._dialog in text:
            if now_ms - self._screen.output_ms >= _SETTLE_MS // 2:
                self._has_answered_dialog = True
                self._type(b"\r")
            return True
        return False

    def stop_expecting_dialog(self) -> None:
        """Record that the session has begun, so that the agent's text is not taken for a dialog."""
        self._dialog = ""

    def _type(self, keys: bytes) -> None:
        self._screen.send_keys(keys)
        self._typed_ms = self._peer.clock.monotonic_ms()
