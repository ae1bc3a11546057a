"""Promise 1: nothing is lost. Whatever happens to the shared folder, every message arrives."""

from __future__ import annotations

import os
import random
import threading
from contextlib import suppress
from typing import Any

import pytest

from peer.bus.mail.pending import list_pending_messages
from peer.bus.mail.send import send_items
from peer.home.shared_folder import call_with_timeout
from soma_protocol import HOUR_MS
from soma_protocol.errors import (
    HomeError,
    MissingError,
    NotFoundError,
    ShareDeniedError,
    ShareError,
    ShareFullError,
    ShareUnavailableError,
    SpecialFileError,
    UsageError,
    WrongShareError,
)
from soma_protocol.messages import Note, Question
from tests.support import homes
from tests.support.editable_share import EditableShare
from tests.support.faulty_share import Fault, FaultyShare
from tests.support.network import (
    FIVE_PEERS,
    SIX_HOURS_MS,
    WRITE_OPERATIONS,
    Killed,
    Network,
    count_handler_calls,
    deny_access,
    fail_always,
    make_insight,
    make_network,
)
from tests.support.strategies import sample_cases

# For a long run: CAMPAIGN_ROUNDS=5000 CAMPAIGN_SEEDS=100 pytest tests/bus/delivery -k attacker
ROUNDS = int(os.environ.get("CAMPAIGN_ROUNDS", "300"))
SEEDS = [
    pytest.param(seed, marks=[pytest.mark.slow] if seed else [])
    for seed in range(int(os.environ.get("CAMPAIGN_SEEDS", "5")))
]


# Queueing.


@pytest.mark.parametrize(
    ("fault", "error"),
    [
        ("unavailable", ShareUnavailableError),
        ("full", ShareFullError),
        ("denied", ShareDeniedError),
    ],
)
def test_message_is_queued_while_the_share_fails_and_delivered_later(
    fault: str, error: type[ShareError]
) -> None:
    """SEND-1."""
    network = make_network()
    failure = fail_always(fault, None if fault == "unavailable" else "place")
    sent = network.send("core", "scout", "one", failure)
    assert sent.state == "queued"
    with pytest.raises(error) as raised:
        network.tick("core", failure)
    assert raised.value.exit_code == 5
    network.send("core", "scout", "two")
    network.run_rounds(2)
    assert network.processed("scout") == ["core: one", "core: two"]


def test_send_to_a_hung_share_times_out_and_queues_the_message(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """SEND-1."""
    monkeypatch.setattr("peer.home.shared_folder.DEFAULT_TIMEOUT_S", 0.2)
    network = make_network()
    thawed = threading.Event()
    core = network.peers["core"]
    hints = list[str]()
    core.call_with_timeout = call_with_timeout
    core.set_stall_hint = hints.append
    slow = Fault(name="slow", seconds=60, times=-1)

    def freeze(seconds: float) -> None:
        thawed.wait(20)

    share = FaultyShare(network.memory, [slow], sleep=freeze)
    core.raw_share = share
    core.last_polled_ms = {}
    assert send_items(core, ["scout"], [Note(text="kept")]).state == "queued"
    assert len(share.calls) == 1
    unsent_hint, queued_hint, final_hint = hints
    assert unsent_hint == "nothing was sent"
    assert "is stored" in queued_hint
    with pytest.raises(NotFoundError):
        send_items(core, ["nobody"], [Note(text="to nobody")])
    assert hints[3:] == [unsent_hint, final_hint], (
        "the hint is reset after a send, even a failed one"
    )
    thawed.set()
    core.raw_share = network.memory
    network.run_rounds(2)
    assert network.processed("scout") == ["core: kept"]


def test_send_to_a_hung_share_times_out_even_if_cached_files_are_still_readable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An NFS client serves a file that never changes, even while its server is hung (SEND-1)."""
    monkeypatch.setattr("peer.home.shared_folder.DEFAULT_TIMEOUT_S", 0.2)
    network = make_network()
    thawed = threading.Event()
    core = network.peers["core"]
    slow = Fault(name="slow", op="names", seconds=60)

    def freeze(seconds: float) -> None:
        thawed.wait(20)

    core.raw_share = FaultyShare(network.memory, [slow], sleep=freeze)
    core.call_with_timeout = call_with_timeout
    core.last_polled_ms = {}
    assert send_items(core, ["scout"], [Note(text="kept")]).state == "queued"
    thawed.set()


def test_messages_sent_while_the_share_is_unmounted_arrive_after_remounting(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """SEND-1."""
    network = make_network()
    network.send("scout", "core", "before")
    network.memory.gone = True
    assert network.send("core", "scout", "while away").state == "queued"
    for name in network.peers:
        with pytest.raises(ShareUnavailableError):
            network.tick(name)
    network.memory.gone = False
    network.run_rounds(3)
    assert network.processed("scout") == ["core: while away"]
    assert network.processed("core") == ["scout: before"]


def test_empty_mount_point_is_unavailable_and_unrelated_folder_is_wrong_share() -> None:
    """ROOT-5, SEND-1."""
    network = make_network()
    empty = Network(())
    for name in list(empty.memory.get_folder_nodes("")):
        empty.memory.remove(name)
    core = network.peers["core"]
    core.raw_share = empty.memory
    core.last_polled_ms.clear()
    assert send_items(core, ["scout"], [Note(text="x")]).state == "queued"
    with pytest.raises(ShareUnavailableError):
        network.tick_on_share("core", empty.memory)
    empty.memory.write("holiday.txt", b"photos")
    with pytest.raises(WrongShareError):
        network.tick_on_share("core", empty.memory)
    assert empty.list_files() == ["holiday.txt"]


def test_send_writes_nothing_to_a_mount_point_that_just_became_empty() -> None:
    """ROOT-5, SEND-1."""
    network = make_network()
    empty = EditableShare()
    core = network.peers["core"]
    network.send("core", "scout", "one")
    core.raw_share = empty
    assert send_items(core, ["scout"], [Note(text="two")]).state == "queued"
    assert empty.list_names("", 10) == []


def test_shared_folder_of_another_network_raises_and_is_not_modified() -> None:
    """SEND-1, ROOT-5."""
    network = make_network()
    other = make_network(seed=1)
    before = other.list_files()
    other.send("core", "scout", "not yours")
    files = other.list_files()
    core = network.peers["core"]
    core.raw_share = other.memory
    core.last_polled_ms.clear()
    with pytest.raises(WrongShareError) as raised:
        send_items(core, ["scout"], [Note(text="x")])
    assert raised.value.exit_code == 5
    with pytest.raises(WrongShareError):
        network.tick_on_share("core", other.memory)
    network.peers["scout"].raw_share = other.memory
    with pytest.raises(WrongShareError):
        network.tick_on_share("scout", other.memory)
    assert other.list_files() == files
    assert before != files
    core.raw_share = network.memory
    network.run_rounds(2)
    assert network.processed("scout") == []
    assert network.count_queued_items("core", "scout") == 0


def test_one_invalid_recipient_prevents_sending_to_all() -> None:
    """SEND-5."""
    network = make_network()
    network.add_peer("stranger")
    core = network.peers["core"]
    for recipients, error in (
        (["scout", "nobody"], NotFoundError),
        (["scout", "stranger"], NotFoundError),
        (["scout", "Not A Name"], UsageError),
        (["scout", "core"], UsageError),
        (["scout@lab.us"], NotFoundError),
    ):
        with pytest.raises(error):
            network.send("core", recipients, "x")
    assert homes.list_pending_audiences(core) == []
    network.run_rounds(2)
    assert network.processed("scout") == []


def test_send_to_a_peer_with_only_a_retired_key_raises_not_found() -> None:
    """SEND-5."""
    network = make_network()
    members = network.members()
    members["scout"] = dict.fromkeys(members["scout"], "retired")
    network.sign_roster(members)
    network.tick("core")
    with pytest.raises(NotFoundError):
        network.send("core", "scout", "x")


# Resending.


def test_deleted_or_truncated_page_is_rewritten_byte_for_byte() -> None:
    """SEND-3, SEND-2."""
    network = make_network()
    network.send("core", "scout", "one")
    [path] = network.list_files("peers/scout/inbox")
    first = network.read_file(path)
    for _ in range(3):
        network.memory.remove(path)
        network.tick("core")
        assert network.read_file(path) == first
    network.files.write(path, first[:-7])
    network.tick("core")
    assert network.read_file(path) == first
    network.run_rounds(2)
    assert network.processed("scout") == ["core: one"]
    assert network.count_open_pages("core", "scout") == 0


@pytest.mark.integration
def test_resending_stops_after_the_receipt() -> None:
    """SEND-3, RCPT-5."""
    network = make_network(*FIVE_PEERS)
    network.send("core", "scout", "one")
    network.send("smith", "all", make_insight("copper conducts"))
    assert network.record_round_writes() != []
    network.run_rounds(3)
    assert network.record_round_writes() == []


def test_missing_or_truncated_broadcast_page_is_rewritten() -> None:
    """SEND-3."""
    network = make_network()
    for word in ("one", "two", "three"):
        network.send("core", "all", make_insight(word))
    files = network.list_files("peers/core/outbox/feed")
    originals = {path: network.read_file(path) for path in files}
    network.memory.remove(files[0])
    network.files.write(files[1], originals[files[1]][:-1])
    network.tick("core")
    assert {path: network.read_file(path) for path in files} == originals
    network.run_rounds(2)
    assert network.processed("scout") == ["core: one", "core: three", "core: two"]


@pytest.mark.integration
def test_corrupt_broadcast_page_of_the_same_size_is_rewritten() -> None:
    """SEND-3, RCPT-5."""
    network = make_network()
    for number in range(20):
        network.send("core", "all", make_insight(f"number {number}"))
    network.clock.advance(1000)
    for path in network.list_files("peers/core/outbox/feed")[10:]:
        network.files.write(path, b"x" * len(network.read_file(path)))
    network.run_rounds(7)
    assert len(network.processed("scout")) == 20
    assert network.record_round_writes() == []


@pytest.mark.integration
@pytest.mark.parametrize("folder", ["peers/core/outbox/feed", "peers/core/outbox/mail/scout"])
def test_junk_files_in_an_outbox_do_not_hide_pages_permanently(folder: str) -> None:
    """SEND-6, SEND-3, PAGE-15."""
    network = make_network()
    closed = deny_access("peers/scout/inbox*")
    network.send("core", "all", make_insight("published"))
    network.send("core", "scout", "message", closed)
    junk = dict.fromkeys((f"0junk{number}" for number in range(21_000)), b"")
    network.memory.get_folder_nodes(folder).update(junk)
    for _ in range(8):
        network.clock.advance(SIX_HOURS_MS)
        network.tick("core", closed)
        network.tick("scout")
    assert network.processed("scout") == ["core: message", "core: published"]


def test_unreadable_receipt_does_not_stop_delivery() -> None:
    """SEND-3, PAGE-15."""
    network = make_network()
    network.send("core", "scout", "one")
    network.run_rounds(2)
    receipt = "peers/scout/receipts/lab.eu/core.json"
    number = network.read_receipt("scout", "core")["seq"]
    network.send("core", "scout", "two", deny_access(receipt, "read"))
    for _ in range(4):
        network.clock.advance(SIX_HOURS_MS)
        network.tick("core", deny_access(receipt, "read"))
        network.tick("scout")
    assert network.processed("scout") == ["core: one", "core: two"]
    assert network.read_receipt("scout", "core")["seq"] > number


# The send window.


@pytest.mark.integration
def test_messages_are_queued_and_batched_once_100_pages_are_unacknowledged() -> None:
    """SEND-4."""
    network = make_network()
    states = [network.send("core", "scout", f"number {number:03}").state for number in range(130)]
    assert states == ["delivered"] * 100 + ["queued"] * 30
    assert len(network.list_files("peers/scout/inbox")) == 100
    assert network.count_queued_items("core", "scout") == 30
    network.tick("core")
    assert len(network.list_files("peers/scout/inbox")) == 100
    network.run_rounds(1, only=["scout", "core"])
    assert len(network.list_files("peers/scout/inbox")) == 1, "30 messages in one page"
    network.run_rounds(1, only=["scout", "core"])
    assert network.processed("scout") == [f"core: number {number:03}" for number in range(130)]
    seqs = [message.seq for message in network.messages("scout")]
    assert seqs == [*range(1, 101), *[101] * 30]


@pytest.mark.costly
def test_congested_inbox_slows_sending_but_does_not_block_delivery() -> None:
    """SEND-4."""
    network = make_network()
    for number in range(1_000):
        network.files.write(f"peers/scout/inbox/{number}", b"")
    states = [network.send("core", "scout", f"{number:02}").state for number in range(20)]
    assert states == ["delivered"] * 16 + ["queued"] * 4
    assert [row.state for row in list_pending_messages(network.peers["core"])] == states
    network.run_rounds(3)
    assert network.processed("scout") == [f"core: {number:02}" for number in range(20)]
    for path in network.list_files("peers/scout/inbox"):
        network.memory.remove(path)
    states = [network.send("core", "scout", f"{number:02}").state for number in range(20)]
    assert states == ["delivered"] * 20


@pytest.mark.integration
def test_backlog_of_large_messages_is_packed_into_full_pages() -> None:
    """SEND-4."""
    network = make_network()
    network.memory.gone = True
    for number in range(60):
        network.send("core", "scout", f"{number:03}" + "x" * 50_000)
    network.memory.gone = False
    network.run_rounds(3)
    texts = network.processed("scout")
    assert [text[6:9] for text in texts] == [f"{number:03}" for number in range(60)]
    seqs = {message.seq for message in network.messages("scout")}
    assert seqs == set(range(1, len(seqs) + 1))
    assert len(seqs) <= 7


@pytest.mark.integration
def test_sender_waiting_for_receipts_delivers_its_backlog_although_some_were_deleted() -> None:
    """SEND-4, STREAM-6."""
    network = make_network()
    for number in range(120):
        network.send("core", "scout", f"{number:03}")
    for _ in range(4):
        network.clock.advance(SIX_HOURS_MS)
        network.tick("scout")
        for path in network.list_files("peers/scout/receipts"):
            network.memory.remove(path)
        network.tick("core")
    network.run_rounds(5)
    assert network.processed("scout") == [f"core: {number:03}" for number in range(120)]
    assert network.count_open_pages("core", "scout") == 0


@pytest.mark.integration
def test_resending_to_restored_recipient_stays_within_unacknowledged_page_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """SEND-4, RCPT-9."""
    monkeypatch.setattr("soma_protocol.limits.stream_pages_unreceipted_max", 16)
    network = make_network()
    backup = network.backup("scout")
    for number in range(30):
        network.send("core", "scout", f"{number:02}")
        network.run_rounds()
    network.restart("scout", backup)
    assert network.tick("scout").state == "paused"
    network.repair("scout")
    max_pages = 0
    for _ in range(6):
        network.run_rounds(1, only=["scout", "core"])
        max_pages = max(max_pages, len(network.list_files("peers/scout/inbox")))
    assert max_pages <= 16
    assert network.processed("scout") == [f"core: {number:02}" for number in range(30)]


# Errors during a tick.


def _make_busy_network() -> Network:
    """Return a network with messages and knowledge in flight and a receipt due."""
    network = make_network()
    network.send("scout", "all", make_insight("copper conducts"))
    network.run_rounds()
    network.send("core", "scout", "a message")
    network.send("scout", "core", make_insight("for core alone"))
    network.send("core", "all", make_insight("tin melts", "tin"))
    return network


@pytest.mark.integration
@pytest.mark.parametrize("fault", ["unavailable", "denied", "full", "torn", "lost", "missing"])
@pytest.mark.parametrize("name", ["core", pytest.param("scout", marks=pytest.mark.slow)])
def test_error_at_any_shared_folder_call_of_a_tick_loses_nothing(fault: str, name: str) -> None:
    """TICK-2, SEND-1."""
    base = _make_busy_network()
    clean = base.copy()
    calls = clean.record_calls(name, lambda: clean.tick_on_current_share(name))
    clean.run_rounds(4)
    expected = {peer: clean.processed(peer) for peer in clean.peers}
    for call_number in sample_cases(range(1, len(calls) + 1)):
        network = base.copy()
        with network.inject_faults(name, Fault(name=fault, at=call_number)) as share:
            try:
                network.tick_on_share(name, share)
            except ShareError as error:
                assert str(error)
        network.run_rounds(4)
        assert {peer: network.processed(peer) for peer in network.peers} == expected, calls[
            call_number - 1
        ]
        assert network.record_round_writes() == [], calls[call_number - 1]
        assert not [key for peer in network.peers for key in network.problem_keys(peer)], calls[
            call_number - 1
        ]


# A full disk under the home.


def _make_network_with_large_messages() -> Network:
    network = make_network()
    network.send("scout", "all", make_insight("copper conducts"))
    network.run_rounds()
    for number in range(3):
        network.send("core", "scout", f"{number} " + "x" * 20_000)
    network.send("core", "scout", Question(text="what conducts?", topics=("metal",)))
    return network


@pytest.mark.integration
@pytest.mark.parametrize("pages", range(0, 24, 2))
def test_full_disk_at_the_recipient_loses_and_quarantines_nothing(pages: int) -> None:
    """TICK-2, ACT-3."""
    network = _make_network_with_large_messages()
    clean = network.copy()
    clean.run_rounds(4)
    homes.limit_growth(network.peers["scout"], pages)
    for _ in range(5):
        with suppress(HomeError):
            network.tick("scout")
    homes.limit_growth(network.peers["scout"], None)
    network.restart("scout")
    network.run_rounds(4)
    assert network.processed("scout") == clean.processed("scout")
    assert network.processed("core") == clean.processed("core")
    assert network.quarantined("scout") == []


@pytest.mark.parametrize("pages", range(0, 24, 4))
def test_full_disk_at_the_sender_delivers_exactly_the_successful_sends(pages: int) -> None:
    """SEND-1."""
    network = make_network()
    homes.limit_growth(network.peers["core"], pages)
    sent = []
    for number in range(6):
        with suppress(HomeError):
            network.send("core", "scout", f"{number} " + "y" * 20_000)
            sent.append(f"core: {number}")
    assert len(sent) < 6
    homes.limit_growth(network.peers["core"], None)
    network.restart("core")
    network.send("core", "scout", "after")
    network.run_rounds(3)
    assert [text[:7] for text in network.processed("scout")] == [*sent, "core: a"]


# Random attacks.


class Attacker:
    """An attacker with write access to the shared folder, who tampers with random files."""

    def __init__(self, network: Network, seed: int, tricks: tuple[str, ...]) -> None:
        self.network = network
        self.rng = random.Random(seed)
        self.tricks = tricks
        self.history: dict[str, list[bytes]] = {}

    def record_files(self) -> None:
        """Record the current files for later replay."""
        for path in self.network.list_files("peers"):
            data = self.network.memory.get_folder_nodes(path.rpartition("/")[0])[
                path.rpartition("/")[2]
            ]
            if isinstance(data, bytes):
                self.history.setdefault(path, []).append(data)

    def tamper(self) -> None:  # noqa: PLR0912, PLR0915 - one branch per trick
        """Apply one random trick to one random file."""
        files = [path for path in self.network.list_files() if path != "NETWORK.json"]
        path = self.rng.choice(files)
        folder, _, name = path.rpartition("/")
        nodes = self.network.memory.get_folder_nodes(folder)
        node = nodes[name]
        data = node if isinstance(node, bytes) else b""
        match self.rng.choice(self.tricks):
            case "delete":
                del nodes[name]
            case "flip" if data:
                offset = self.rng.randrange(len(data))
                nodes[name] = data[:offset] + bytes([data[offset] ^ 1]) + data[offset + 1 :]
            case "garbage":
                nodes[name] = self.rng.randbytes(len(data))
            case "truncate":
                nodes[name] = data[: self.rng.randrange(len(data) + 1)]
            case "empty":
                nodes[name] = b""
            case "copy":
                other = self.rng.choice(list(nodes))
                nodes[other] = node
            case "conflict" if "conflict" not in name:
                nodes[name.replace(".", ".sync-conflict-20261121-015315-N3EJAFG.", 1)] = node
            case "swap":
                other = self.rng.choice(list(nodes))
                nodes[name], nodes[other] = nodes[other], nodes[name]
            case "replay" if path in self.history:
                nodes[name] = self.rng.choice(self.history[path])
            case "bring back" if self.history:
                old = self.rng.choice(sorted(self.history))
                old_folder, _, old_name = old.rpartition("/")
                with suppress(MissingError, SpecialFileError):  # Its folder has been replaced.
                    self.network.memory.get_folder_nodes(old_folder)[old_name] = self.rng.choice(
                        self.history[old]
                    )
            case "special":
                nodes[name] = None
            case "folder" if folder not in ("charter", "orders"):
                nodes[name] = {"junk": b"junk", "more": {}}
            case "oversize":
                nodes[name] = b"[" * 1_100_000
            case "no folder" if folder.startswith("peers/") and folder.count("/") > 1:
                parent, _, last = folder.rpartition("/")
                del self.network.memory.get_folder_nodes(parent)[last]


MILD_TRICKS = (
    "delete",
    "flip",
    "garbage",
    "truncate",
    "empty",
    "copy",
    "conflict",
    "swap",
    "replay",
)
ALL_TRICKS = (*MILD_TRICKS, "bring back", "special", "folder", "oversize", "no folder")


@pytest.mark.integration
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    "tricks",
    [
        pytest.param(MILD_TRICKS, id="mild", marks=pytest.mark.slow),
        pytest.param(ALL_TRICKS, id="wild"),
    ],
)
def test_every_message_is_processed_once_after_the_attacker_stops(
    tricks: tuple[str, ...], seed: int
) -> None:
    """Sends, ticks and tampering are interleaved at random. No tick may fail.

    See SEND-3, STREAM-5, TICK-2, PAGE-15.
    """
    network = make_network("core", "scout", "smith", seed=seed)
    rng = random.Random(seed)
    attacker = Attacker(network, seed, tricks)
    names = sorted(network.peers)
    expected: dict[str, list[str]] = {name: [] for name in names}
    with count_handler_calls() as handler_calls:
        for number in range(ROUNDS):
            attacker.record_files()
            author = rng.choice(names)
            others = [name for name in names if name != author]
            if rng.random() < 0.5:
                recipient = rng.choice(others)
                network.send(author, recipient, f"{number}")
                expected[recipient].append(f"{author}: {number}")
            elif rng.random() < 0.4:
                network.send(author, "all", make_insight(f"{number}"))
                for name in others:
                    expected[name].append(f"{author}: {number}")
            for _ in range(rng.randrange(3)):
                attacker.tamper()
            if rng.random() < 0.6:
                network.clock.advance(rng.randrange(HOUR_MS))
                network.tick(rng.choice(names))
        network.run_rounds(10 + ROUNDS // 30)
    for name in names:
        assert network.processed(name) == sorted(expected[name])
        assert [
            other for other in names if other != name and network.count_open_pages(name, other)
        ] == []
    assert sum(handler_calls.values()) == len(handler_calls) == sum(map(len, expected.values()))
    assert network.record_round_writes() == []
    assert not [
        key for name in names for key in network.problem_keys(name) if "forked_stream" in key
    ]


class TamperedShare(FaultyShare):
    """A shared folder that is tampered with between calls, and that fails at random."""

    def __init__(self, network: Network, attacker: Attacker, rng: random.Random) -> None:
        super().__init__(network.memory)
        self._attacker = attacker
        self._rng = rng

    def _call(self, op: str, path: str, run: Any, data: bytes = b"") -> Any:
        if self._rng.random() < 0.08:
            self._attacker.tamper()
        match self._rng.randrange(100):
            case 0:
                raise ShareUnavailableError(f"{path}: hiccup")
            case 1 if op in WRITE_OPERATIONS:
                raise ShareDeniedError(f"{path}: hiccup")
            case 2:
                raise Killed
        return super()._call(op, path, run, data)


@pytest.mark.integration
@pytest.mark.parametrize("seed", SEEDS)
def test_attacker_acting_during_crashing_ticks_causes_no_loss_or_duplicates(seed: int) -> None:
    """A completed send is processed exactly once, and an interrupted one at most once.

    See TICK-2, SEND-3, STREAM-5, PAGE-15.
    """
    network = make_network("core", "scout", "smith", seed=seed)
    rng = random.Random(seed)
    attacker = Attacker(network, seed, ALL_TRICKS)
    names = sorted(network.peers)
    confirmed: dict[str, set[str]] = {name: set() for name in names}
    attempted: dict[str, set[str]] = {name: set() for name in names}
    for number in range(ROUNDS // 2):
        attacker.record_files()
        author = rng.choice(names)
        network.clock.advance(rng.randrange(HOUR_MS))
        others = [name for name in names if name != author]
        audience = rng.choice([*others, "all"])
        peer = network.peers[author]
        share = TamperedShare(network, attacker, rng)
        peer.raw_share = share
        try:
            if rng.random() < 0.5:
                for name in others if audience == "all" else [audience]:
                    attempted[name].add(f"{author}: {number}")
                network.send_on_current_share(
                    author,
                    audience,
                    make_insight(f"{number}") if audience == "all" else f"{number}",
                )
                for name in others if audience == "all" else [audience]:
                    confirmed[name].add(f"{author}: {number}")
            else:
                network.tick_on_current_share(author)
        except ShareError, Killed:
            network.restart(author)
        finally:
            network.peers[author].raw_share = network.memory
    network.run_rounds(3)
    assert network.run_until_idle(10 + ROUNDS // 30)
    for name in names:
        processed = network.processed(name)
        assert len(processed) == len(set(processed))
        assert confirmed[name] <= set(processed) <= confirmed[name] | attempted[name]
        assert [
            other for other in names if other != name and network.count_open_pages(name, other)
        ] == []
        assert [key for key in network.problem_keys(name) if not key.startswith("withheld_")] == []
