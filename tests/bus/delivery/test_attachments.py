"""Attachment delivery: uploads, resumable downloads, repair of damaged files, and quotas."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from hashlib import sha256

import pytest

from peer.bus.delivery import download, upload
from peer.bus.mail.attachments import AttachmentSource
from peer.home.config.settings import MessageSettings, Settings
from peer.home.storage import state_keys
from peer.home.storage.mail.blobs import MemoryBlobStore, PartialBlob
from soma_protocol import canonical, limits, peer_documents, wire
from soma_protocol.errors import HomeError, UsageError
from soma_protocol.messages import Attachment, Note
from soma_protocol.peer_documents import Receipt
from soma_registry import layout, outbox
from soma_registry.interface import Share
from tests.support import homes
from tests.support.faulty_share import Fault, FaultyShare
from tests.support.network import (
    CLUSTER,
    DAY_MS,
    Killed,
    Network,
    deny_access,
    fail_always,
    hide_path,
    make_network,
)

DATA = bytes(range(256)) * 40
NAME = sha256(DATA).hexdigest()
BLOB = f"peers/core/blobs/{NAME}"


@pytest.fixture(autouse=True)
def _use_content_as_ciphertext(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the tests choose the bytes of each blob, which are opaque to delivery."""
    monkeypatch.setattr("peer.bus.mail.attachments.encrypt_parts", lambda _key, parts: parts)


def make_source(data: bytes = DATA, name: str = "data.bin") -> AttachmentSource:
    return AttachmentSource(name, lambda: [data[:100], data[100:]])


def send_with_files(
    network: Network, *contents: bytes, to: str = "scout", text: str = "see files"
) -> str:
    """Send a message with these files from core, and return its id."""
    return network.send("core", to, text, files=[make_source(data) for data in contents]).ids[0]


def list_inbox(network: Network, name: str = "scout") -> list[str]:
    return network.memory.list_names(f"peers/{name}/inbox", 99)


def list_published_blobs(network: Network, name: str = "core") -> list[str]:
    return network.list_files(f"peers/{name}/blobs")


def get_local_blobs(network: Network, name: str) -> dict[str, bytes]:
    blobs = network.peers[name].blobs
    assert isinstance(blobs, MemoryBlobStore)
    return blobs.files


def list_texts(network: Network, name: str = "scout") -> list[str]:
    return [canonical.decode(message.data)["body"]["text"] for message in network.messages(name)]


def run_days(network: Network, days: int, *names: str) -> None:
    for _ in range(days):
        network.clock.advance(DAY_MS)
        for name in names:
            network.tick(name)


class TestDelivery:
    def test_attachment_is_delivered_and_removed_from_shared_folder_after_the_receipt(self) -> None:
        """ATT-1, ATT-2, ATT-3."""
        network = make_network()
        send_with_files(network, DATA)
        assert network.read_file(BLOB) == DATA
        report = network.tick("scout")
        assert (report.received, report.problems) == (1, [])
        assert get_local_blobs(network, "scout") == {NAME: DATA}
        assert list_inbox(network) == []
        network.tick("core")
        assert list_published_blobs(network) == []
        assert homes.get_value(network.peers["core"], state_keys.HAS_PUBLISHED_BLOBS) == 0
        assert network.run_until_idle()

    def test_shared_attachment_is_published_once_until_all_recipients_acknowledge(self) -> None:
        """ATT-3."""
        network = make_network("core", "scout", "smith")
        network.send("core", ["scout", "smith"], "both", files=[make_source()])
        network.send("core", "scout", "again", files=[make_source()])
        assert list_published_blobs(network) == [BLOB]
        network.tick("scout")
        network.tick("core")
        assert list_published_blobs(network) == [BLOB]
        network.tick("smith")
        network.tick("core")
        assert list_published_blobs(network) == []

    def test_tick_does_not_access_attachment_folders_if_no_message_has_attachments(self) -> None:
        """ATT-3."""
        network = make_network()
        network.send("core", "scout", "plain")
        for name in ("core", "scout", "core"):
            calls = network.record_calls(name, partial(network.tick_on_current_share, name))
            assert not [path for _, path in calls if "blobs" in path]

    def test_page_is_not_written_if_its_attachment_upload_fails(self) -> None:
        """ATT-3."""
        network = make_network()
        sent = network.send(
            "core",
            "scout",
            "x",
            Fault(name="full", op="place_file", times=-1),
            files=[make_source()],
        )
        assert sent.state == "queued"
        assert list_inbox(network) == []
        network.run_rounds()
        assert list_texts(network) == ["x"]

    def test_queued_message_uploads_its_attachment_once_the_share_returns(self) -> None:
        """SEND-1, ATT-3."""
        network = make_network()
        network.memory.gone = True
        send_with_files(network, DATA)
        network.memory.gone = False
        network.run_rounds(2)
        assert list_texts(network) == ["see files"]
        assert get_local_blobs(network, "scout") == {NAME: DATA}

    def test_message_fetched_from_senders_outbox_arrives_with_its_attachment(self) -> None:
        """ATT-2, SEND-6."""
        network = make_network()
        denied = fail_always("denied", "place", "peers/scout/inbox/*")
        network.send("core", "scout", "x", denied, files=[make_source()])
        assert list_inbox(network) == []
        network.memory.remove(BLOB)
        network.tick("scout")
        assert list_texts(network) == []
        with network.inject_faults("core", denied):
            network.tick_on_current_share("core")
        network.tick("scout")
        assert list_texts(network) == ["x"]
        assert get_local_blobs(network, "scout") == {NAME: DATA}

    @pytest.mark.integration
    def test_broadcast_attachment_is_not_downloaded_and_expires_with_its_message(self) -> None:
        """ATT-5."""
        network = make_network()
        send_with_files(network, DATA, to="all")
        assert network.read_file(BLOB) == DATA
        calls = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
        assert list_texts(network) == ["see files"]
        assert not [path for _, path in calls if "blobs" in path]
        assert get_local_blobs(network, "scout") == {}
        run_days(network, 89, "core", "scout")
        assert list_published_blobs(network) == [BLOB]
        network.send("core", "all", "newer")
        run_days(network, 4, "core", "scout")
        assert list_published_blobs(network) == []

    @pytest.mark.parametrize("data", [b"", b"x", DATA])
    def test_attachment_of_any_size_is_delivered(self, data: bytes) -> None:
        """ATT-1."""
        network = make_network()
        send_with_files(network, data)
        network.tick("scout")
        assert list(get_local_blobs(network, "scout").values()) == [data]


class TestWaiting:
    def test_missing_attachment_delays_only_messages_from_the_same_sender(self) -> None:
        """ATT-2."""
        network = make_network("core", "scout", "smith")
        send_with_files(network, DATA, b"other")
        network.send("core", "scout", "behind it")
        network.send("smith", "scout", "of another")
        network.memory.remove(BLOB)
        report = network.tick("scout")
        assert sorted(list_texts(network)) == ["behind it", "of another"]
        assert any("not in the shared folder yet" in problem for problem in report.problems)
        assert network.processed("scout") == ["smith: of another"]
        assert network.read_receipt("scout", "core")["streams"][-1]["received"] == 0
        assert len(list_inbox(network)) == 1
        network.tick("core")
        assert network.read_file(BLOB) == DATA
        network.tick("scout")
        assert network.processed("scout") == [
            "core: behind it",
            "core: see files",
            "smith: of another",
        ]

    def test_blocked_download_opens_a_problem_and_resolves_it_when_done(self) -> None:
        """ATT-5."""
        network = make_network()
        send_with_files(network, DATA)
        for _ in range(download.GRACE_TICKS):
            with network.inject_faults("scout", hide_path("peers/core/blobs/*")):
                network.tick_on_current_share("scout")
        assert "blocked_download:core@lab.eu" not in network.problem_keys("scout")
        with network.inject_faults("scout", hide_path("peers/core/blobs/*")):
            network.tick_on_current_share("scout")
        assert "blocked_download:core@lab.eu" in network.problem_keys("scout")
        network.tick("scout")
        assert "blocked_download:core@lab.eu" not in network.problem_keys("scout")
        assert list_texts(network) == ["see files"]

    @pytest.mark.integration
    def test_message_with_lost_attachment_expires_and_unblocks_later_messages(self) -> None:
        """ATT-2, AGE-4."""
        network = make_network()
        send_with_files(network, DATA)
        network.send("core", "scout", "behind it")
        get_local_blobs(network, "core").clear()
        network.memory.remove(BLOB)
        report = network.tick("core")
        assert any(NAME[:8] in problem for problem in report.problems)
        run_days(network, 33, "core", "scout")
        assert network.processed("scout") == ["core: behind it"]
        assert list_inbox(network) == []
        assert network.run_until_idle()

    def test_large_attachment_is_downloaded_over_several_ticks(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """ATT-5."""
        monkeypatch.setattr(download, "MAX_TICK_BYTES", 4_000)
        monkeypatch.setattr(download, "CHUNK_BYTES", 1_000)
        network = make_network()
        send_with_files(network, DATA)
        sizes = []
        for _ in range(3):
            assert list_texts(network) == []
            network.tick("scout")
            sizes.append(len(get_local_blobs(network, "scout").get(f"{NAME}.core.part", b"")))
        assert sizes == [4_000, 8_000, 0]
        assert list_texts(network) == ["see files"]
        assert get_local_blobs(network, "scout") == {NAME: DATA}

    def test_download_resumes_after_a_drive_error_without_rereading(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """ATT-2."""
        monkeypatch.setattr(download, "CHUNK_BYTES", 1_000)
        network = make_network()
        send_with_files(network, DATA)
        report = network.tick("scout", Fault(name="unavailable", op="read_part", at=4))
        assert len(get_local_blobs(network, "scout")[f"{NAME}.core.part"]) == 3_000
        assert any("waiting for its attachments" in problem for problem in report.problems)
        calls = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
        assert len([op for op, _ in calls if op == "read_part"]) == 8
        assert list_texts(network) == ["see files"]

    @pytest.mark.parametrize("call_number", range(1, 12))
    def test_recipient_crash_during_download_loses_nothing(
        self, call_number: int, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """ATT-2, TICK-2."""
        monkeypatch.setattr(download, "CHUNK_BYTES", 1_500)
        network = make_network()
        send_with_files(network, DATA, b"other")
        try:
            network.tick("scout", Fault(name="kill_after", op="read_part", at=call_number))
        except Killed:
            network.restart("scout")
        network.run_rounds(2)
        assert network.processed("scout") == ["core: see files"]
        assert get_local_blobs(network, "scout")[NAME] == DATA
        assert list_published_blobs(network) == []

    @pytest.mark.parametrize("name", ["kill_before", "kill_after", "kill_torn"])
    def test_sender_crash_during_upload_loses_nothing(self, name: str) -> None:
        """ATT-3, SEND-1."""
        network = make_network()
        network.memory.make_folder("peers/core/blobs")
        with pytest.raises(Killed):
            network.send(
                "core", "scout", "x", Fault(name=name, op="place_file"), files=[make_source()]
            )
        network.restart("core")
        network.run_rounds(2)
        assert network.processed("scout") == ["core: x"]
        assert get_local_blobs(network, "scout") == {NAME: DATA}


class TestDamage:
    @pytest.mark.parametrize("wrong", [b"short", DATA + b"more", b""])
    def test_attachment_with_wrong_size_is_not_read_and_is_uploaded_again(
        self, wrong: bytes
    ) -> None:
        """ATT-1, ATT-3."""
        network = make_network()
        send_with_files(network, DATA)
        network.memory.write(BLOB, wrong)
        calls = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
        assert not [op for op, _ in calls if op == "read_part"]
        network.tick("core")
        assert network.read_file(BLOB) == DATA
        network.tick("scout")
        assert list_texts(network) == ["see files"]

    def test_corrupt_attachment_is_reported_in_the_receipt_and_uploaded_again(self) -> None:
        """ATT-1."""
        network = make_network()
        send_with_files(network, DATA)
        network.memory.write(BLOB, bytes(len(DATA)))
        report = network.tick("scout")
        assert any("damaged" in problem for problem in report.problems)
        assert get_local_blobs(network, "scout") == {}
        assert network.read_receipt("scout", "core")["streams"][-1]["damaged"] == [1]
        network.tick("core")
        assert network.read_file(BLOB) == DATA
        network.tick("scout")
        assert list_texts(network) == ["see files"]
        assert network.read_receipt("scout", "core")["streams"][-1]["damaged"] == []
        network.tick("core")
        assert homes.list_unacknowledged(network.peers["core"]) == []
        assert network.run_until_idle()

    @pytest.mark.parametrize(
        "damage",
        [
            lambda share: share.put_special(BLOB),
            lambda share: (share.remove(BLOB), share.make_folder(f"{BLOB}/deep")),
            lambda share: share.remove("peers/core/blobs"),
            lambda share: (share.remove("peers/core/blobs"), share.write("peers/core/blobs", b"")),
        ],
    )
    def test_attachment_replaced_by_a_special_file_or_folder_is_uploaded_again(
        self, damage: Callable[[Share], object]
    ) -> None:
        """ATT-3, LAYOUT-7."""
        network = make_network()
        send_with_files(network, DATA)
        damage(network.memory)
        network.tick("scout")
        assert list_texts(network) == []
        network.run_rounds(2)
        assert list_texts(network) == ["see files"]
        assert network.run_until_idle()

    @pytest.mark.integration
    def test_junk_among_attachments_is_removed_at_once_and_orphaned_attachments_later(self) -> None:
        """A stray blob may belong to a message from a lost epoch."""
        network = make_network()
        send_with_files(network, DATA)
        stray = "e" * 64
        folder_name = "f" * 64
        network.memory.write(f"peers/core/blobs/{stray}", b"from a lost epoch")
        network.memory.make_folder(f"peers/core/blobs/{folder_name}")
        network.memory.write("peers/core/blobs/README", b"junk")
        network.run_rounds(2)
        assert network.memory.list_names("peers/core/blobs", 9) == [stray]
        run_days(network, upload.STRAY_RETENTION_DAYS - 1, "core", "scout")
        assert network.memory.list_names("peers/core/blobs", 9) == [stray]
        run_days(network, 2, "core", "scout")
        assert network.memory.list_names("peers/core/blobs", 9) == []
        assert network.run_until_idle()

    @pytest.mark.parametrize("name", ["junk", "0" * 64])
    def test_undeletable_junk_does_not_prevent_uploading_an_attachment_again(
        self, name: str
    ) -> None:
        """ATT-3."""
        network = make_network()
        send_with_files(network, DATA)
        network.memory.write(f"peers/core/blobs/{name}", bytes(2**27) if name != "junk" else b"")
        network.memory.remove(BLOB)
        network.tick("core", deny_access(f"peers/core/blobs/{name}", "remove"))
        network.tick("scout")
        assert list_texts(network) == ["see files"]

    def test_number_of_orphaned_attachments_kept_in_shared_folder_is_limited(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(upload, "MAX_STRAY_FILES", 5)
        network = make_network()
        send_with_files(network, DATA)
        for number in range(20):
            network.memory.write(f"peers/core/blobs/{number:064x}", b"x")
        network.tick("core")
        assert len(list_published_blobs(network)) == 6

    def test_recipient_restored_from_backup_receives_the_attachment_again(self) -> None:
        """RCPT-9, ATT-3."""
        network = make_network()
        backup = network.backup("scout")
        send_with_files(network, DATA)
        network.run_rounds(2)
        assert list_published_blobs(network) == []
        network.restart("scout", backup).cached_blobs = MemoryBlobStore()
        network.repair("scout")
        network.run_rounds(4)
        assert network.processed("scout") == ["core: see files"]
        assert get_local_blobs(network, "scout") == {NAME: DATA}
        assert list_published_blobs(network) == []


class TestLimits:
    @pytest.mark.integration
    def test_message_waits_while_attachment_quota_is_exceeded(self) -> None:
        """ATT-5."""
        network = make_network("core", "scout", "smith")
        large = bytes(600_000)
        network.peers["scout"].settings = Settings(messages=MessageSettings(attachments_mb=1))
        send_with_files(network, large)
        network.send("smith", "scout", "small", files=[make_source(DATA)])
        for _ in range(download.GRACE_TICKS + 1):
            report = network.tick("scout")
        assert list_texts(network) == ["small"]
        assert any(" 1 MiB" in problem for problem in report.problems)
        problem = homes.list_problems(network.peers["scout"])[-1]
        assert "attachments_mb" in problem.remedy
        network.peers["scout"].settings = Settings(messages=MessageSettings(attachments_mb=2))
        network.tick("scout")
        assert sorted(list_texts(network)) == ["see files", "small"]

    def test_abandoned_partial_downloads_are_evicted_to_free_the_quota(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """A hostile author withdraws messages in mid-download and starts new ones (ATT-5)."""
        monkeypatch.setattr(download, "MAX_TICK_BYTES", 300_000)
        monkeypatch.setattr(download, "CHUNK_BYTES", 50_000)
        network = make_network("core", "scout", "smith")
        network.peers["scout"].settings = Settings(messages=MessageSettings(attachments_mb=1))
        for number in range(6):
            send_with_files(network, bytes([number]) * 400_000)
            network.tick("scout")
            if number < 5:
                for path in network.list_files("peers/scout/inbox"):
                    network.memory.remove(path)
        assert sum(map(len, get_local_blobs(network, "scout").values())) <= 1_048_576
        network.send("smith", "scout", "mine", files=[make_source(bytes(300_000))])
        for _ in range(4):
            network.tick("scout")
        assert "mine" in list_texts(network)

    @pytest.mark.integration
    def test_attachment_quota_is_never_exceeded_and_leaves_space_for_a_new_sender(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """ATT-5."""
        monkeypatch.setattr(download, "MAX_TICK_BYTES", 300_000)
        monkeypatch.setattr(download, "CHUNK_BYTES", 50_000)
        network = make_network("core", "fred", "scout", "smith")
        network.peers["scout"].settings = Settings(messages=MessageSettings(attachments_mb=1))
        for number in range(6):
            author = ("core", "fred")[number % 2]
            network.send(author, "scout", author, files=[make_source(bytes([number]) * 300_000)])
        for _ in range(12):
            network.tick("scout")
            assert sum(map(len, get_local_blobs(network, "scout").values())) <= 1_048_576
        assert sorted(list_texts(network)) == ["core", "fred"]
        network.send("smith", "scout", "smith", files=[make_source(bytes(200_000))])
        for _ in range(3):
            network.tick("scout")
        assert "smith" in list_texts(network)

    def test_lying_about_size_of_a_stored_attachment_does_not_use_up_the_quota(self) -> None:
        """ATT-5."""
        network = make_network("core", "scout", "smith")
        contents = [bytes([number]) for number in range(10)]
        network.send("smith", "scout", "small", files=[make_source(data) for data in contents])
        network.run_rounds(2)
        network.peers["scout"].settings = Settings(messages=MessageSettings(attachments_mb=64))
        inflated = tuple(
            Attachment(sha256=sha256(data).hexdigest(), size=2**26, name="x") for data in contents
        )
        item = network.forge_item("smith", "lies", attachments=inflated)
        page, data, _ = network.forge_page("smith", "scout", [item], seq=9, prev="0" * 64)
        network.put_in_inbox("scout", page, data)
        send_with_files(network, DATA)
        network.tick("scout")
        assert "see files" in list_texts(network)

    @pytest.mark.integration
    def test_recipient_taking_back_its_receipt_causes_only_limited_attachment_uploads(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """ATT-3, SEND-4."""
        monkeypatch.setattr("soma_protocol.limits.stream_pages_unreceipted_max", 16)
        network = make_network()
        for number in range(40):
            send_with_files(network, bytes([number]))
            network.run_rounds(1, hours=1)
        receipt = network.read_receipt("scout", "core")
        scout = network.peers["scout"]
        (entry,) = receipt["streams"]
        lost = {
            **receipt,
            "seq": receipt["seq"] + 1,
            "streams": [{**entry, "received": 0, "processed": 0, "received_ranges": []}],
        }
        lost["streams"][0].pop("head", None)
        forged = peer_documents.sign_peer_document(wire.trusted(Receipt, lost), scout.signer)
        network.files.write(layout.receipt_path("scout", CLUSTER, "core"), forged)
        send_with_files(network, DATA)
        network.tick("core")
        network.tick("core")
        assert network.quarantined("core") == []
        assert network.count_open_pages("core", "scout") > 30
        assert 1 < len(list_published_blobs(network)) <= 16

    def test_missing_local_attachment_files_open_a_problem(self) -> None:
        """ATT-9."""
        network = make_network()
        send_with_files(network, DATA)
        network.run_rounds(2)
        lost = get_local_blobs(network, "scout").copy()
        get_local_blobs(network, "scout").clear()
        network.run_rounds(6)
        assert "lost_attachments" in network.problem_keys("scout")
        get_local_blobs(network, "scout").update(lost)
        network.run_rounds(6)
        assert "lost_attachments" not in network.problem_keys("scout")

    @pytest.mark.integration
    def test_message_with_lost_attachment_expires_after_two_days_without_blocking_others(
        self,
    ) -> None:
        """AGE-4."""
        network = make_network()
        for number in range(limits.stream_pages_unreceipted_max):
            network.send("core", "scout", f"{number}")
        send_with_files(network, b"lost", text="without its file")
        network.send("core", "scout", "in the same page")
        get_local_blobs(network, "core").pop(sha256(b"lost").hexdigest())
        network.run_rounds(3, hours=1)
        network.send("core", "scout", "after it")
        network.run_rounds(3, hours=1)
        assert len(network.processed("scout")) == limits.stream_pages_unreceipted_max
        run_days(network, 1, "core", "scout")
        assert "expired_messages:scout@lab.eu" not in network.problem_keys("core")
        run_days(network, 3, "core", "scout")
        processed = network.processed("scout")
        assert processed.count("core: after it") == processed.count("core: in the same page") == 1
        assert "core: without its file" not in processed
        assert "expired_messages:scout@lab.eu" in network.problem_keys("core")
        assert network.count_open_pages("core", "scout") == 0
        network.send("core", "scout", "goes on")
        network.run_rounds(2)
        assert "core: goes on" in network.processed("scout")

    @pytest.mark.integration
    @pytest.mark.parametrize("pulled", [False, True])
    def test_flood_of_pages_with_missing_attachments_causes_limited_reads_per_tick(
        self, pulled: bool
    ) -> None:
        """ATT-5."""
        network = make_network("core", "scout", "smith")
        denied = deny_access("peers/scout/inbox/*", "place")
        network.send("smith", "scout", "plain", *([denied] if pulled else []))
        attachments = (Attachment(sha256="5d" * 32, size=9, name="x"),)
        for seq in range(2, 250):
            item = network.forge_item("smith", str(seq), attachments=attachments)
            name, data, _ = network.forge_page("smith", "scout", [item], seq=seq, prev="0" * 64)
            if pulled:
                network.files.write(outbox.page_path("scout", name), data)
            else:
                network.put_in_inbox("scout", name, data)
        send_with_files(network, DATA)
        calls = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
        page_reads = [
            path for op, path in calls if op == "read" and "smith" in path and "page" in path
        ]
        assert 10 < len(page_reads) <= 2 * limits.stream_pages_unreceipted_max
        assert sorted(list_texts(network)) == ["plain", "see files"]

    def test_wrong_content_under_the_same_hash_does_not_corrupt_another_authors_download(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """ATT-2, ATT-5."""
        monkeypatch.setattr(download, "MAX_TICK_BYTES", 12_000)
        monkeypatch.setattr(download, "CHUNK_BYTES", 1_000)
        network = make_network("anna", "core", "scout", "zoe")
        send_with_files(network, DATA)
        for name in ("anna", "zoe"):
            network.send(name, "scout", "mine", files=[make_source(DATA)])
            network.memory.write(f"peers/{name}/blobs/{NAME}", bytes(len(DATA)))
        for _ in range(4):
            for name in ("anna", "zoe"):
                network.memory.write(f"peers/{name}/blobs/{NAME}", bytes(len(DATA)))
            network.tick("scout")
        assert "see files" in list_texts(network)
        assert homes.list_damaged(network.peers["scout"]) == []

    def test_unused_attachment_is_kept_for_one_more_tick_before_it_is_evicted(self) -> None:
        """Another command may be about to send it (ATT-5)."""
        network = make_network("core", "scout")
        scout = network.peers["scout"]
        scout.settings = Settings(messages=MessageSettings(attachments_mb=1))
        blob = scout.blobs.put([bytes(700_000)])
        send_with_files(network, bytes([1]) * 400_000)
        network.tick("scout")
        assert scout.blobs.get_size(blob.sha256) == blob.size
        network.tick("scout")
        assert scout.blobs.get_size(blob.sha256) is None
        assert list_texts(network) == ["see files"]

    @pytest.mark.integration
    def test_download_budget_is_shared_fairly_between_authors(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """ATT-5."""
        monkeypatch.setattr(download, "MAX_TICK_BYTES", 30_000)
        monkeypatch.setattr(download, "CHUNK_BYTES", 1_000)
        network = make_network("core", "scout", "smith")
        for number in range(5):
            send_with_files(network, bytes([number]) * 14_000)
        network.send("smith", "scout", "mine", files=[make_source()])
        network.tick("scout")
        assert "mine" in list_texts(network)
        network.run_rounds(6)
        assert len(list_texts(network)) == 6

    @pytest.mark.integration
    def test_unreferenced_attachment_files_are_deleted_from_the_home(self) -> None:
        """AGE-6."""
        network = make_network()
        send_with_files(network, DATA)
        get_local_blobs(network, "scout")["d" * 64 + ".core.part"] = b"begun"
        run_days(network, 3, "core", "scout")
        assert len(get_local_blobs(network, "scout")) == 2
        run_days(network, 3, "core", "scout")
        assert get_local_blobs(network, "scout") == {NAME: DATA}
        assert get_local_blobs(network, "core") == {NAME: DATA}
        run_days(network, 62, "core", "scout")
        assert get_local_blobs(network, "core") == {}
        assert get_local_blobs(network, "scout") == {NAME: DATA}

    @pytest.mark.integration
    def test_received_attachment_is_kept_as_long_as_its_message(self) -> None:
        """STREAM-6."""
        network = make_network()
        send_with_files(network, DATA)
        network.tick("scout")
        run_days(network, 360, "scout")
        assert get_local_blobs(network, "scout") == {NAME: DATA}
        run_days(network, 12, "scout")
        assert get_local_blobs(network, "scout") == {}

    def test_oversized_or_too_many_attachments_are_rejected_before_sending(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """ATT-1."""
        network = make_network()
        monkeypatch.setattr("peer.bus.mail.attachments.MAX_FILE_BYTES", 1_000)
        with pytest.raises(UsageError, match="larger"):
            send_with_files(network, DATA)
        with pytest.raises(UsageError, match=r"\b17\b.*\b16\b"):
            send_with_files(network, *(bytes([number]) for number in range(17)))
        assert network.messages("core") == []
        assert list_inbox(network) == []

    def test_sixteen_attachments_are_delivered(self) -> None:
        """ATT-1."""
        network = make_network()
        send_with_files(network, *(bytes([number]) * number for number in range(16)))
        network.tick("scout")
        assert len(get_local_blobs(network, "scout")) == 16
        assert list_texts(network) == ["see files"]

    def test_send_fails_if_the_attachment_vanishes_from_the_home(self) -> None:
        """SEND-1."""
        network = make_network()
        peer = network.peers["core"]

        class LosingBlobStore(MemoryBlobStore):
            def get_size(self, name: str) -> int | None:
                return None

        peer.cached_blobs = LosingBlobStore()
        with pytest.raises(HomeError, match="deleted from the home"):
            send_with_files(network, DATA)
        assert homes.list_unacknowledged(peer) == []


def test_640_missing_attachments_cause_only_one_folder_listing() -> None:
    """ATT-5."""
    network = make_network()
    items = [
        network.forge_item(
            "core", Note(text=f"{number}"), attachments=make_missing_attachments(number)
        )
        for number in range(40)
    ]
    name, data, _ = network.forge_page("core", "scout", items)
    network.put_in_inbox("scout", name, data)
    calls = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
    assert len([path for _, path in calls if "blobs" in path]) == 1


def make_missing_attachments(number: int) -> tuple[object, ...]:
    return tuple(
        Attachment(sha256=sha256(b"%d %d" % (number, index)).hexdigest(), size=9, name="x")
        for index in range(16)
    )


def test_full_home_disk_delays_attachments_but_not_other_messages() -> None:
    """ATT-5."""
    network = make_network("core", "scout", "smith")
    send_with_files(network, DATA)
    network.send("smith", "scout", "plain")

    class FullBlobStore(MemoryBlobStore):
        def open_partial(self, name: str, author: str) -> PartialBlob:
            raise HomeError("the disk is full; make room")

    network.peers["scout"].cached_blobs = FullBlobStore()
    report = network.tick("scout")
    assert any("the disk is full" in problem for problem in report.problems)
    assert list_texts(network) == ["plain"]
    network.peers["scout"].cached_blobs = MemoryBlobStore()
    network.tick("scout")
    assert sorted(list_texts(network)) == ["plain", "see files"]


def test_unlistable_attachment_folder_does_not_block_other_senders() -> None:
    """ATT-5."""
    network = make_network("core", "scout", "smith")
    send_with_files(network, DATA)
    network.send("smith", "scout", "mine", files=[make_source(b"other")])
    report = network.tick("scout", fail_always("unavailable", "entries", "peers/core/blobs"))
    assert any("attachments of core" in problem for problem in report.problems)
    assert list_texts(network) == ["mine"]


def test_download_stops_at_the_tick_time_limit_and_resumes(monkeypatch: pytest.MonkeyPatch) -> None:
    """ATT-5."""
    network = make_network()
    send_with_files(network, DATA)
    monkeypatch.setattr(download, "MAX_TICK_MS", 0)
    network.tick("scout")
    assert list_texts(network) == []
    monkeypatch.undo()
    network.tick("scout")
    assert list_texts(network) == ["see files"]


def test_attachment_that_shrinks_during_download_is_reported_as_damaged() -> None:
    """ATT-1."""
    network = make_network()
    send_with_files(network, DATA)

    class ShrinkingShare(FaultyShare):
        def read_range(self, path: str, offset: int, max_bytes: int) -> bytes:
            return super().read_range(path, offset, max_bytes)[:100] if offset == 0 else b""

    report = network.tick_on_share("scout", ShrinkingShare(network.memory))
    assert any("damaged" in problem for problem in report.problems)
    assert get_local_blobs(network, "scout") == {}
    network.run_rounds(2)
    assert list_texts(network) == ["see files"]
