"""The notification targets that machines share, in the ciphertext of a `TaskNotifier`."""

from __future__ import annotations

from typing import Annotated, Literal

from peer.trust.people import MAX_PEOPLE, Person
from soma_protocol.records import record
from soma_protocol.wire import AtMost, Between, Epoch, Matches, Millis, PeerName

MAX_TARGETS = 8
MAX_TARGET_CHARS = 1_000
MAX_SERVED_TARGETS = 64
MAX_SILENCES = 16
MINUTES_PER_DAY = 24 * 60

Fingerprint = Annotated[str, Matches(r"[0-9a-f]{16}", 16)]
_Minute = Annotated[int, Between(0, MINUTES_PER_DAY - 1)]
_Secret = Annotated[str, Matches(r"\S+", MAX_TARGET_CHARS)]
Service = Literal["telegram", "discord"]


@record
class BotAccount:
    """A bot in a chat service, and the user whom it serves.

    Attributes:
        service: The service.
        url: The base URL of its API.
        token: The bot's token.
        user: The service's ID of the user.
        paired_at: The Unix time of the pairing in milliseconds, or 0 for a bot that was set up by
            hand. The machine with the latest pairing reads the chat.
        start: The service's ID of the message that made the pairing. Only later ones count.
    """

    service: Service
    url: _Secret
    token: _Secret
    user: _Secret
    paired_at: Annotated[int, Between(0, 1 << 45)] = 0
    start: Annotated[str, Matches(r"[0-9]*", 20)] = ""

    @property
    def bot_id(self) -> str:
        """The public part of the token, which stays the same when the token is replaced."""
        return self.token.partition(":" if self.service == "telegram" else ".")[0]

    @property
    def label(self) -> str:
        """The name of the service, for the user."""
        return self.service.capitalize()


@record
class QuietHours:
    """A daily period, in minutes after midnight.

    Attributes:
        start_minute: Its first minute.
        end_minute: The first minute after it.
        zone: The name of its time zone, or "" if that is unknown.
        offset_minutes: The zone's present lead over UTC, modulo a day.
    """

    start_minute: _Minute
    end_minute: _Minute
    zone: Annotated[str, Matches(r"\S*", 100)]
    offset_minutes: _Minute


@record
class Silence:
    """A dead machine, with the time in the last heartbeat of it or of its agents."""

    machine: PeerName
    heartbeat_at: Millis


@record(kw_only=True)
class NotifierState:
    """A machine's notification targets.

    Attributes:
        epoch: The epoch of the author's tasks. The state is void in any other.
        urls: The URLs in its settings. Only the same user's machines get them.
        bots: The bots in its settings. Likewise.
        targets: The fingerprints of the targets that it serves: those of its user's machines,
            except any that it keeps failing to reach, and never has reached.
        lacks_standby: Whether it coordinates unfinished tasks that no standby could take over.
        quiet_hours: Those in its settings. Only the same user's machines get them.
        silences: The deaths that it reports to the user. Likewise.
        people: Its changes to the people in the chat. Likewise.
    """

    epoch: Epoch
    urls: Annotated[tuple[_Secret, ...], AtMost(MAX_TARGETS)] = ()
    bots: Annotated[tuple[BotAccount, ...], AtMost(MAX_TARGETS)] = ()
    targets: Annotated[tuple[Fingerprint, ...], AtMost(MAX_SERVED_TARGETS)] = ()
    lacks_standby: bool = False
    quiet_hours: QuietHours | None = None
    silences: Annotated[tuple[Silence, ...], AtMost(MAX_SILENCES)] = ()
    people: Annotated[tuple[Person, ...], AtMost(2 * MAX_PEOPLE)] = ()
