"""The message with which machines share their notification targets."""

from __future__ import annotations

from typing import Annotated, ClassVar

from soma_protocol import limits
from soma_protocol.records import record
from soma_protocol.wire import AtMost, Epoch, Matches

MAX_TARGETS = 8
MAX_TARGET_CHARS = 1_000
MAX_SERVED_TARGETS = 64

Fingerprint = Annotated[str, Matches(r"[0-9a-f]{16}", 16)]
_Secret = Annotated[str, Matches(r"\S+", MAX_TARGET_CHARS)]


@record
class TelegramBot:
    """A Telegram bot: the base URL of its API, its token and the ID of the user's chat."""

    url: _Secret
    token: _Secret
    chat: _Secret


@record(kw_only=True)
class NotifierState:
    """A machine's notification targets.

    Attributes:
        epoch: The epoch of the author's tasks. The state is void in any other.
        urls: The URLs in its settings. Only the same user's machines get them.
        bot: The bot in its settings. Likewise.
        targets: The fingerprints of the targets that it serves: those of its user's machines,
            except any that it has failed to reach.
        lacks_standby: Whether it coordinates unfinished tasks that no standby could take over.
    """

    epoch: Epoch
    urls: Annotated[tuple[_Secret, ...], AtMost(MAX_TARGETS)] = ()
    bot: TelegramBot | None = None
    targets: Annotated[tuple[Fingerprint, ...], AtMost(MAX_SERVED_TARGETS)] = ()
    lacks_standby: bool = False


@record(kw_only=True)
class TaskNotifier:
    """The body of a message with its author's `NotifierState`, encrypted for the recipient."""

    kind: ClassVar[str] = "task-notifier"
    ciphertext: Annotated[str, Matches(r"[A-Za-z0-9_-]+", limits.item_bytes_max)]
