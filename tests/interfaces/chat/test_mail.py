"""An agent's own machine sends its mail to the user's targets, once and in full (NOTIFY-10)."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from peer import Peer, Turn
from peer.agents.watch import AgentWatch
from peer.bus.mail.replies import wait_for_stage
from peer.channels import targets
from peer.home import marks
from peer.interfaces.chat.news import GRACE_MS
from peer.interfaces.views.models import make_action_item
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.errors import TimedOutError
from tests.support import homes
from tests.support.notified_shop import NotifiedShop, shop

__all__ = ["shop"]

pytestmark = pytest.mark.integration

REPORT = " ".join(f"row{number}" for number in range(2_000))


def write_everything(turn: Turn) -> str:
    turn.send("kay", REPORT, attachments=[__file__])
    turn.alert("ALERT")
    return "ANSWER"


def test_server_sends_everything_and_the_laptop_repeats_nothing(shop: NotifiedShop) -> None:
    shop.answer(write_everything)
    Peer.from_local(shop.agent).send("kay", "QUESTION", kind="question")
    shop.clock.advance(1)
    shop.server("message", "alert", "SCRIPT", "--severity", "critical")
    homes.open_problem(shop.agent, "disk", "critical", "PROBLEM", "repair it")
    shop.directory.rename(shop.directory.with_name("unmounted"))
    shop.run(shop.agent, shop.host)
    parts = [REPORT, "ALERT", "ANSWER", "QUESTION", "SCRIPT", "PROBLEM", "peer agent log clerk"]
    assert [shop.list_senders(part) for part in parts] == [["server"]] * 7
    assert "test_mail.py" in shop.sent[0][1]
    shop.run(minutes=4)
    shop.clock.advance(2 * DAY_MS)
    shop.run(minutes=4)
    assert shop.list_senders() == ["server"] * 7


def test_neither_a_new_target_nor_a_new_machine_gets_history(
    shop: NotifiedShop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.agents.moving.handover._estimate_reply_ms", lambda *_: 0)
    shop.report("OLD")
    shop.run()
    shop.clock.advance(1_000)
    shop.configure("notify.urls", f"{shop.url} {shop.url}/second")
    shop.report("NEW")  # The server does not know of the second target yet.
    shop.run(shop.kay, shop.host, shop.agent)
    shop.run(shop.kay, minutes=8)
    shop.laptop("agent", "move", "clerk", "clerk", "--yes")
    shop.laptop("send", "kay", "MOVED", "--as", "clerk")
    shop.run(shop.kay)
    senders = [shop.list_senders(part) for part in ("OLD", "NEW", "MOVED")]
    assert senders == [["server"], ["server"] * 2, ["kay"] * 2]


def test_laptop_serves_the_targets_that_only_it_can_reach(shop: NotifiedShop) -> None:
    shop.blocked = "server"
    shop.configure("notify.urls", f"{shop.url} {shop.url}/?file=")
    shop.report("REPORT")
    shop.run()
    assert shop.list_senders() == ["kay"]
    shop.run(minutes=6)
    assert shop.list_senders("REPORT") == ["kay", "kay"]


def test_outage_and_rate_limit_lose_nothing_and_keep_the_order(shop: NotifiedShop) -> None:
    """NOTIFY-1."""
    shop.report("0")
    shop.failure = 503, {}
    for number in "123":
        shop.report(number)
        shop.clock.advance(DAY_MS)
        shop.run()
    shop.failure = 429, {}, {"Retry-After": "300"}
    shop.run(minutes=2)
    shop.failure = None
    shop.report("4")
    shop.run(minutes=4)
    assert len(shop.sent) == 1
    shop.run(minutes=2)
    assert [(name, text[-1]) for name, text in shop.sent] == [("server", n) for n in "01234"]


def test_kill_during_a_long_text_repeats_one_part(
    shop: NotifiedShop, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = targets._send_with_apprise

    def send_and_die(target: object, title: str, body: str) -> None:
        send(target, title, body)
        if len(shop.sent) == 2:
            raise SystemExit

    monkeypatch.setattr(targets, "_send_with_apprise", send_and_die)
    shop.configure("notify.urls", shop.url.replace("http", "ntfy") + "/topic?mode=private")
    shop.run()
    with pytest.raises(SystemExit):
        shop.report(REPORT)
    shop.scan(shop.host)
    assert shop.sent.pop(1) == shop.sent[1]
    words = [word for _, text in shop.sent for word in text.split() if word.startswith("row")]
    assert words == REPORT.split()


def test_message_that_the_user_has_just_read_is_not_sent(shop: NotifiedShop) -> None:
    with AgentWatch(shop.kay, "clerk") as watch:
        watch.poll()
        watch.mark_shown([shop.report("SHOWN")])
        shop.report("MISSED")
        shop.clock.advance(GRACE_MS)
        watch.poll()
        shop.scan(shop.host)
    assert shop.list_senders() == shop.list_senders("MISSED") == ["server"]

    shop.clock.advance(120_000)
    ids = Peer.from_local(shop.host).send("clerk", "Hello.").ids
    with suppress(TimedOutError):
        wait_for_stage(shop.host, ids, "answer", 1, lambda _: shop.clock.advance(1_000))
    shop.answer(lambda _: "AWAITED", shop.host)
    assert "AWAITED" in shop.server("inbox", "--mark-read").stdout
    shop.run(minutes=2)
    assert shop.list_senders("AWAITED") == []


def test_quiet_hours_hold_all_but_critical_alerts_and_awaited_answers(shop: NotifiedShop) -> None:
    """NOTIFY-11: the laptop's setting and time zone apply on the server."""
    hour = datetime.fromtimestamp(shop.clock.wall // 1000, ZoneInfo("Asia/Tokyo")).hour
    shop.laptop("config", "set", "notify.quiet_hours", "late", code=2)
    shop.configure("schedule.zone", "Asia/Tokyo")
    shop.configure("notify.quiet_hours", f"{hour}:00-{(hour + 2) % 24}:00")
    shop.run(shop.host)
    shop.report("REPORT")
    Peer.from_local(shop.agent).send("kay", "QUESTION", kind="question")
    Peer.from_local(shop.agent).alert("ALERT", severity="critical")
    shop.answer(lambda _: "ANSWER", shop.host)
    shop.clock.advance(2 * HOUR_MS)
    shop.scan(shop.host)
    assert [text.split()[-1] for _, text in shop.sent] == ["ALERT", "ANSWER", "REPORT", "QUESTION"]


def test_agents_alert_to_its_owner_passes_quiet_hours_once_and_only_if_critical(
    shop: NotifiedShop,
) -> None:
    """NOTIFY-11, BOX-4."""

    def raise_alerts(turn: Turn) -> str:
        turn.alert("DEFAULT")
        turn.alert("ALARM", "critical", to="server")
        return "NO_REPLY"

    hour = datetime.fromtimestamp(shop.clock.wall // 1000, ZoneInfo("UTC")).hour
    shop.configure("schedule.zone", "UTC")
    shop.configure("notify.quiet_hours", f"{hour}:00-{(hour + 2) % 24}:00")
    shop.run(shop.host)
    shop.answer(raise_alerts, shop.host)
    shop.run(minutes=8)
    assert [len(shop.list_senders(text)) for text in ("ALARM", "DEFAULT")] == [1, 0]
    assert not any("ALARM" in str(problem.text) for problem in homes.list_problems(shop.kay))


def test_machine_that_another_scheduler_ticks_raises_no_alarm(
    shop: NotifiedShop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.service.scheduling.install.is_synced_in_background", lambda _: False)
    marks.set_mark(shop.host.folder or "", marks.SCHEDULED)
    shop.report("REPORT")
    assert len(shop.sent) == 1


def test_new_agent_is_reported_only_if_its_admission_does_not_follow(
    shop: NotifiedShop, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop.laptop.add_agent("books")
    item = make_action_item(shop.kay, "admission", "books", "ADMIT", "", shop.clock.wall)
    monkeypatch.setattr("peer.interfaces.views.action_items._list_admissions", lambda _: [item])
    shop.run(shop.kay)
    assert shop.sent == []
    shop.run(shop.kay, minutes=2)
    assert shop.list_senders("ADMIT") == ["kay"]
