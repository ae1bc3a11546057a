"""Neither home nor share grows with history, and nothing is lost or done twice because of that."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from peer.core import settings_editor
from peer.mail.mailbox import Mailbox
from peer.mail.trace import trace_message
from peer.storage.task_options import TaskOptions
from peer.tasks import queue
from peer.tick import retention
from peer.worker.loop import run_slot
from peer.worker.methods import make_task_runner
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.errors import NotFoundError
from soma_protocol.messages import load_stored_item
from soma_protocol.page import ALL, Stream
from soma_registry import layout
from tests.support import homes
from tests.support.network import (
    FolderNetwork,
    Network,
    deny_access,
    fail_always,
    make_insight,
    make_network,
)

HOURS = 24.0
_ME = ("-c", "user.name=Me", "-c", "user.email=me@example.org")


def live(network: Network, days: int, *only: str) -> None:
    """So many days go by; everybody (or only these) ticks once a day."""
    network.run_rounds(days, hours=HOURS, only=only)


def feed(network: Network, name: str) -> list[int]:
    """The positions of the pages in a feed on the share."""
    files = network.list_files(layout.feed_folder(name))
    return sorted(int(path.split(".")[-2]) for path in files)


def test_a_feed_keeps_ninety_days_and_says_where_it_begins() -> None:
    """AGE-2, AGE-3: whoever reads it then."""
    network = make_network()
    network.send("core", "all", make_insight("old"))
    live(network, 40)
    network.send("core", "all", make_insight("younger"))
    live(network, 45)
    assert feed(network, "core") == [1, 2]
    live(network, 8)
    assert feed(network, "core") == [2]
    assert network.read_heartbeat("core")["feed"]["floor"] == 2
    live(network, 100)
    assert feed(network, "core") == [2], "the newest page stays, however old it is"
    assert network.processed("scout") == ["core: old", "core: younger"]


def test_a_feed_keeps_its_newest_thousand_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """AGE-2: at once, not only once a day."""
    monkeypatch.setattr(retention, "feed_pages_max", 20)
    network = make_network()
    for number in range(60):
        network.send("core", "all", make_insight(f"news {number}"))
    network.run_rounds(2)
    assert feed(network, "core") == list(range(41, 61))
    assert len(network.processed("scout")) in (20, 60)  # whoever ticks first


def test_what_a_lost_life_published_goes_after_ninety_days() -> None:
    """AGE-2, SEND-11: whoever restores a backup does not offer it for ever."""
    network = make_network("core", "scout", "smith")
    backup = network.backup("core")
    for number in range(3):
        network.send("core", "all", make_insight(f"lost {number}"))
    network.tick("core")
    network.restart("core", backup)
    network.repair("core")
    network.send("core", "all", make_insight("since"))
    live(network, 85, "core", "smith")
    assert len(network.list_files(layout.feed_folder("core"))) == 4
    live(network, 10, "core", "smith")
    (left,) = network.list_files(layout.feed_folder("core"))
    assert "since" in network.read_file(left).decode()
    assert homes.list_key_suffixes(network.peers["core"], "kept:") == []
    live(network, 2)
    assert "core: since" in network.processed("scout")
    network.send("core", "all", make_insight("goes on"))
    live(network, 2)
    assert "core: goes on" in network.processed("scout")
    assert network.record_round_writes() == []


def test_of_what_a_lost_life_published_the_newest_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    """AGE-2: not without bound."""
    monkeypatch.setattr(retention, "feed_pages_max", 20)
    network = make_network()
    backup = network.backup("core")
    for number in range(24):
        network.send("core", "all", make_insight(f"lost {number}"))
    network.tick("core")
    network.restart("core", backup)
    network.repair("core")
    network.send("core", "all", make_insight("since"))
    live(network, 3)
    assert feed(network, "core") == [1, *range(5, 25)]
    assert len(network.processed("scout")) >= 21


def test_who_comes_late_does_not_wait_for_what_is_gone() -> None:
    """AGE-3, STREAM-4: the floor in a heartbeat is one."""
    network = make_network()
    for _ in range(4):
        network.send("core", "all", make_insight("gone"))
    network.tick("core")
    live(network, 95, "core")
    network.send("core", "all", make_insight("there"))
    live(network, 2)
    assert "core: there" in network.processed("scout")
    assert network.record_round_writes() == []


def test_a_message_is_offered_for_thirty_days() -> None:
    """AGE-4: then it leaves the inbox, its writer is told, and later ones are received."""
    network = make_network("core", "scout", "smith")
    sent = network.send("core", "scout", "too late")
    live(network, 29, "core", "smith")
    assert network.list_files("peers/scout/inbox") != []
    live(network, 3, "core", "smith")
    assert network.list_files("peers/scout/inbox") == []
    assert "expired:scout@lab.eu" in network.notice_keys("core")
    core = network.peers["core"]
    (row,) = Mailbox(core.home, core.identity).list_unacknowledged()
    assert (row.id, row.state) == (sent.ids[0], "expired")
    network.send("core", "scout", "in time")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: in time"]
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


def test_messages_that_wait_in_the_home_expire_too() -> None:
    """AGE-4: those beyond the window were never on the share."""
    network = make_network("core", "scout", "smith")
    for number in range(40):
        network.send("core", "scout", f"message {number}")
    live(network, 32, "core", "smith")
    assert network.count_queued_items("core", "scout") == 0
    states = [one.state for one in homes.list_written(network.peers["core"])]
    assert states.count("expired") == 40
    (said,) = network.list_files("peers/scout/inbox")
    assert json.loads(network.read_file(said))["signed"]["floor"] == 41, "and this page is young"
    live(network, 31, "core", "smith")
    assert network.count_open_pages("core", "scout") == 0
    assert network.list_files("peers/scout/inbox") == []


def test_what_follows_a_message_that_expired_is_processed() -> None:
    """AGE-5: its reader holds it above a hole; an empty page says that nobody fills that."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "lost on the way")
    for path in network.list_files("peers/scout/inbox"):
        network.memory.remove(path)
    live(network, 27, "core", "smith")
    for path in network.list_files("peers/scout/inbox"):
        network.memory.remove(path)
    network.send("core", "scout", "arrived")
    network.tick("scout")
    assert network.processed("scout") == []
    live(network, 6, "core", "smith")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: arrived"]
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


def test_what_was_received_before_does_not_hold_back_what_follows() -> None:
    """AGE-5, AGE-6: pages that are kept for a reader who loses his home stand below the hole."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "received")
    network.run_rounds(2)
    network.send("core", "scout", "lost on the way")
    for path in network.list_files("peers/scout/inbox"):
        network.memory.remove(path)
    live(network, 27, "core", "smith")
    for path in network.list_files("peers/scout/inbox"):
        network.memory.remove(path)
    network.send("core", "scout", "arrived")
    network.tick("scout")
    assert network.processed("scout") == ["core: received"]
    live(network, 6, "core", "smith")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: arrived", "core: received"]
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


@pytest.mark.parametrize("reboot", [False, True])
def test_a_wrong_clock_makes_nothing_old(reboot: bool) -> None:
    """AGE-1: age is what this home has lived; a jump of ten years is a week at most."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "waits")
    network.send("core", "all", make_insight("stays"))
    network.run_rounds(1, only=["core", "smith"])
    core = network.peers["core"]
    done = queue.add_task(core, "echo what was done")
    assert run_slot(core, 0, make_task_runner(0)) == 1
    if reboot:
        network.clock.reboot()
    network.clock.shift_wall_clock(3_650 * DAY_MS)
    for _ in range(4):
        network.tick("core")
    assert network.list_files("peers/scout/inbox") != []
    assert feed(network, "core") == [1]
    assert homes.get_task(core, done.id).result == "what was done"
    network.run_rounds(3)
    assert "core: waits" in network.processed("scout")


def test_what_was_received_long_ago_is_forgotten_page_by_page(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """AGE-7: by its position it is known for ever, so a page that comes back changes nothing."""
    monkeypatch.setattr(retention, "pages_max", 8)
    monkeypatch.setattr(retention, "item_days", 20)
    network = make_network()
    saved: dict[str, bytes] = {}
    for number in range(30):
        network.send("core", "scout", f"message {number}")
        saved |= {path: network.read_file(path) for path in network.list_files("peers/scout/inbox")}
        live(network, 1)
    live(network, 25)
    assert len(homes.list_received_pages(network.peers["scout"])) < 12
    assert homes.list_received(network.peers["scout"]) == []
    for path, data in saved.items():
        network.memory.write(path, data)
    live(network, 3)
    assert homes.list_received(network.peers["scout"]) == []
    assert network.quarantined("scout") == []
    assert network.list_files("peers/scout/inbox") == []
    assert network.notice_keys("core") == []


def test_a_message_that_was_received_is_traced_after_its_page_is_forgotten() -> None:
    """AGE-6: its page for 60 days, the message for a year."""
    network = make_network()
    sent = network.send("core", "scout", "read it")
    live(network, 70)
    core = network.peers["core"]
    assert homes.list_pages(network.peers["core"]) == []
    assert Mailbox(core.home, core.identity).list_unacknowledged() == []
    message = homes.get_message(core, sent.ids[0], cancelled=True)
    told = [event.what for event in trace_message(core.home, core.identity, message).events]
    assert told == ["queued", "acknowledged"]
    live(network, 320)
    assert (
        homes.list_written(network.peers["core"]) + homes.list_received(network.peers["core"]) == []
    )


def test_where_the_share_does_not_let_it_go_it_stays_another_day() -> None:
    """AGE-4: from the share first, then from the home."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "stubborn")
    where = "peers/scout/inbox"
    (message,) = network.list_files(where)
    live(network, 28, "core", "smith")
    for _ in range(5):
        network.clock.advance(DAY_MS)
        report = network.tick("core", fail_always("unavailable", "remove", message))
    assert any("another day" in problem for problem in report.problems)
    assert network.list_files(where) == [message]
    live(network, 2, "core", "smith")
    assert network.list_files(where) == []
    assert network.count_open_pages("core", "scout") == 0


def test_what_stays_keeps_nothing_else_from_going() -> None:
    """AGE-2, AGE-4, AGE-8: a name that the drive does not let go, in a feed or an inbox."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "stays", expires_ms=DAY_MS)
    network.send("core", "scout", "goes", expires_ms=DAY_MS)
    for number in range(3):
        network.send("core", "all", make_insight(f"news {number}"))
    message, _ = network.list_files("peers/scout/inbox")
    page = network.list_files(layout.feed_folder("core"))[0]
    refused = [deny_access(path, "remove") for path in (message, page)]
    for _ in range(95):
        network.clock.advance(DAY_MS)
        network.tick("core", *refused)
        network.tick("smith")
    assert network.list_files("peers/scout/inbox") == [message]
    assert feed(network, "core") == [1, 3]
    assert network.count_open_pages("core", "scout") == 0
    assert homes.get_int(network.peers["core"], "retired_day") >= 95
    live(network, 2, "core", "smith")
    assert feed(network, "core") == [3]


def test_a_reader_who_lost_his_home_gets_what_is_kept_and_waits_for_nothing_else() -> None:
    """RCPT-9, AGE-5: pages of sixty days come again, and a floor tells that no others will."""
    network = make_network()
    backup = network.backup("scout")
    network.send("core", "scout", "long ago")
    live(network, 50)
    network.send("core", "scout", "lately")
    live(network, 20)
    network.restart("scout", backup)
    network.repair("scout")
    network.restart("scout")
    network.run_rounds(6)
    assert network.processed("scout") == ["core: lately"]
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


@pytest.mark.parametrize("days", [20, 45])
def test_what_a_reader_lost_is_offered_for_two_weeks_at_least(days: int) -> None:
    """AGE-6: he comes back from a backup, and is away once more; its page alone would expire."""
    network = make_network()
    backup = network.backup("scout")
    network.send("core", "scout", "long ago")
    live(network, days)
    network.restart("scout", backup)
    network.repair("scout")
    network.tick("scout")
    live(network, 14, "core")
    assert network.notice_keys("core") == ["unheard:scout@lab.eu", "dead:scout"], "nothing expired"
    network.run_rounds(4)
    assert network.processed("scout") == ["core: long ago"]
    assert network.count_open_pages("core", "scout") == 0
    live(network, 70)
    assert network.list_files("peers/scout/inbox") == []
    assert homes.list_pages(network.peers["core"]) == []


def test_what_was_received_is_kept_although_a_later_message_expires() -> None:
    """AGE-6: the floor passes its page; whoever comes back from a backup gets it in a new one."""
    network = make_network()
    backup = network.backup("scout")
    network.send("core", "scout", "received")
    live(network, 5)
    network.send("core", "scout", "expired")
    live(network, 33, "core")
    assert "expired:scout@lab.eu" in network.notice_keys("core")
    network.restart("scout", backup)
    network.repair("scout")
    network.run_rounds(4)
    assert network.processed("scout") == ["core: received"]
    network.send("core", "scout", "goes on")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: goes on", "core: received"]
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


def test_an_item_that_comes_again_is_processed_once() -> None:
    """AGE-6, STREAM-6: a new life that kept everything knows it in its new page, too."""
    network = make_network()
    network.send("core", "scout", "received")
    live(network, 20)
    network.repair("scout")
    home = network.peers["scout"].home
    homes.delete_received_pages(home)  # a new life that says to hold nothing
    network.run_rounds(4)
    covered = [page.covered_at for page in homes.list_pages(network.peers["core"])]
    assert (len(covered), covered.count(0)) == (2, 1)
    assert network.processed("scout") == ["core: received"]
    assert network.count_open_pages("core", "scout") == 0


@pytest.mark.parametrize("days", [62, pytest.param(400, marks=pytest.mark.slow)])
def test_a_message_after_a_long_silence_is_as_young_as_any(days: int) -> None:
    """AGE-4, AGE-7: what was kept before it is gone, and its row takes no number of those."""
    network = make_network()
    network.send("core", "scout", "early")
    live(network, days)
    assert homes.list_pages(network.peers["core"]) == []
    network.tick("core")
    network.send("core", "scout", "late")
    live(network, 28, "core")
    assert network.count_queued_items("core", "scout") == 0
    live(network, 1)
    assert "core: late" in network.processed("scout")
    live(network, 28)
    core = network.peers["core"]
    assert len(homes.list_written(core) + homes.list_received(core)) == (2 if days < 365 else 1)


def test_what_a_hostile_member_makes_up_does_not_pile_up() -> None:
    """AGE-7: of lives that it says to have, and of files that it spoils, only some are known."""
    network = make_network()
    network.send("core", "all", make_insight("genuine"))
    network.run_rounds(2)
    home = network.peers["scout"].home
    author = network.peers["core"].address
    key = network.peers["core"].signer.key
    with home.transaction():
        for number in range(50):
            epoch = f"{number:02}".replace("0", "a").replace("1", "b") * 13
            stream = home.received.ensure_stream(
                Stream(author, key, epoch[:26], ALL), epoch_ended=False
            )
            home.received.set_announced_head(stream, 7, "00" * 32)
        for number in range(2_000):
            home.received.set_damaged(author, "abcdefgh", ALL, number + 1, damaged=True)
    live(network, 2)
    assert len(homes.list_streams(network.peers["scout"])) < 12
    assert homes.list_damaged(network.peers["scout"]) == []
    network.send("core", "all", make_insight("goes on"))
    live(network, 2)
    assert network.processed("scout") == ["core: genuine", "core: goes on"]


def test_a_floor_beyond_all_measure_costs_nothing() -> None:
    """AGE-3: who says that pages up to 2^53 are gone harms only his own feed."""
    network = make_network("core", "scout", "smith")
    home = network.peers["scout"].home
    core = network.peers["core"]
    stream = Stream(core.address, core.signer.key, homes.get_epoch(core), ALL)
    with home.transaction():
        state = home.received.ensure_stream(stream, epoch_ended=False)
        home.received.raise_floor(state, 1 << 53)
    live(network, 3)
    names = [("abcdefgh", (1 << 53) - 1), (stream.epoch[:8], 1), (stream.epoch[:8], 1 << 52)]
    assert homes.filter_received_pages(home, core.address, ALL, names) == set(names[1:])
    network.send("smith", "scout", "others go on")
    live(network, 2)
    assert network.processed("scout") == ["smith: others go on"]


def test_a_number_that_is_given_out_again_is_not_old(monkeypatch: pytest.MonkeyPatch) -> None:
    """AGE-1, AGE-4: age goes by the numbers of rows, and these begin again below."""
    monkeypatch.setattr(retention, "item_days", 40)
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "expires")
    live(network, 33, "core", "smith")
    network.send("core", "scout", "young, in a page")
    live(network, 3, "core", "smith")
    core = network.peers["core"]
    rows = Mailbox(core.home, core.identity).list_unacknowledged()
    assert [row.state for row in rows] == ["expired", "delivered"]
    network.run_rounds(2)
    assert network.processed("scout") == ["core: young, in a page"]
    live(network, 50)
    network.send("core", "scout", "young, unread")
    live(network, 3)
    assert [message.author for message in network.messages("scout")] == ["core@lab.eu"]


def test_what_was_put_away_is_known_for_a_year() -> None:
    """AGE-4: as other items are; of what it said nothing is kept meanwhile."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "forget me", expires_ms=HOUR_MS)
    live(network, 2, "core", "smith")
    home = network.peers["core"].home
    (message,) = homes.list_unacknowledged(home)
    with home.transaction():
        assert home.retention.cancel_item(message.id, network.clock.wall_ms())
        assert not home.retention.cancel_item(message.id, network.clock.wall_ms())
    kept = homes.get_message(home, message.id, cancelled=True)
    assert (kept.state, kept.expired_at is None) == ("cancelled", False)
    assert b"forget me" not in kept.data
    live(network, 368, "core", "smith")
    with pytest.raises(NotFoundError, match="no item"):
        homes.get_message(home, message.id, cancelled=True)


def test_what_is_written_after_the_newest_rows_are_gone_is_not_old() -> None:
    """AGE-1, AGE-4: a number that may be given out again makes nothing old."""
    network = make_network("core", "scout", "smith")
    for number in range(20):
        network.send("core", "scout", f"message {number}")
    live(network, 33, "core", "smith")
    home = network.peers["core"].home
    with home.transaction():
        for message in homes.list_unacknowledged(home):
            homes.delete_item(home, message.id)
        homes.queue_items(
            home,
            [load_stored_item(network.forge_item("core", "waits"), understood=True)],
            "scout@lab.eu",
            network.clock.wall_ms(),
        )
    live(network, 2, "core", "smith")
    core = network.peers["core"]
    assert [row.state for row in Mailbox(core.home, core.identity).list_unacknowledged()] == [
        "delivered"
    ]


def test_old_tasks_go_with_their_files_unless_somebody_needs_them(tmp_path: Path) -> None:
    """Another task waits for it, or what it made is in no commit."""
    network = FolderNetwork(tmp_path, ("core",))
    peer = network.peers["core"]
    file = tmp_path / "plan.txt"
    file.write_text("north")
    old = queue.add_task(peer, "echo old", files=[str(file)])
    needed = queue.add_task(peer, "echo needed")
    shop = tmp_path / "shop"
    for words in ("init -q shop", "-C shop commit -q --allow-empty -m begun"):
        subprocess.run(["git", *_ME, *words.split()], cwd=tmp_path, check=True)
    hand = "sh -c 'echo left > ignored.log; echo x'"
    settings_editor.save_setting(peer.folder or "", "engines.hand", hand)
    (shop / ".git" / "info" / "exclude").write_text("*.log\n")
    queue.add_task(peer, "leave a log", options=TaskOptions(engine="hand", repo=str(shop)))
    judged = queue.add_task(peer, "judge me", options=TaskOptions(engine="hand", review=True))
    queue.add_task(peer, "echo later", after=[needed.id, judged.id])
    assert run_slot(peer, 0, make_task_runner(0)) == 4
    folder = Path(queue.get_task_dir(peer, old.id))
    network.run_rounds(80 * 4)
    assert (folder / "files" / "plan.txt").is_file()
    network.run_rounds(12 * 4)
    assert not folder.exists()
    assert sorted(one.text for one in homes.list_tasks(peer, *queue.OPEN_STATES, "done")) == [
        "echo later",
        "echo needed",
        "judge me",
        "leave a log",
    ]
    assert [one.text for one in homes.list_notices(peer) if "ignored.log" in one.text], "it is told"
    network.close()
