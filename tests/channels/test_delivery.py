"""The retries of a channel that fails."""

from __future__ import annotations

from typing import NoReturn

from peer.channels.bots.base import SendError
from peer.channels.delivery import Channel, deliver_notifications
from peer.channels.notification import Notification
from tests.support.network import make_network


def test_delay_doubles_up_to_30_seconds_and_is_two_minutes_after_an_hour() -> None:
    def refuse(notification: Notification) -> NoReturn:
        raise SendError("it is down")

    network = make_network()
    channel = Channel("hook", "0123", refuse, "repair it", is_own=True)

    def fail() -> int:
        news = [Notification("key", "News.")]
        due_ms = deliver_notifications(network.peers["core"], channel, news, retry_now=False)
        delay_ms = (due_ms or 0) - network.clock.wall_ms()
        network.clock.advance(delay_ms)
        return delay_ms // 1000

    assert [fail() for _ in range(6)] == [2, 4, 8, 16, 30, 30]
    network.clock.advance(3_600_000)
    assert [fail(), fail()] == [120, 120]
