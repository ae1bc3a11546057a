"""Feed and mail outboxes, which are stored in their author's folder."""

from __future__ import annotations

import pytest

from soma_protocol import limits
from soma_protocol.errors import OversizedError, SpecialFileError
from soma_registry import layout, outbox
from soma_registry.interface import Share
from soma_registry.layout import PageName
from soma_registry.memory import MemoryShare
from tests.support.faulty_share import FaultyShare

ONE, TWO, TEN = (PageName("core", "abcdefg2", seq) for seq in (1, 2, 10))


def get_own_sizes(share: Share, to: str | None) -> dict[PageName, int | None]:
    return outbox.list_own_page_sizes(share, "core", to, lambda page: True).sizes


@pytest.mark.parametrize(
    ("to", "folder"), [(None, "peers/core/outbox/feed"), ("scout", "peers/core/outbox/mail/scout")]
)
def test_published_pages_are_listed_in_order_until_removed(
    share: MemoryShare, to: str | None, folder: str
) -> None:
    """LAYOUT-1."""
    assert outbox.outbox_folder("core", to) == folder
    assert outbox.list_pages(share, "core", to) == []
    assert get_own_sizes(share, to) == {}
    for page, data in ((TEN, b"ten"), (ONE, b"one"), (TWO, b""), (ONE, b"1")):
        outbox.publish_page(share, to, page, data)
    assert outbox.list_pages(share, "core", to) == [ONE, TWO, TEN]
    assert get_own_sizes(share, to) == {ONE: 1, TWO: 0, TEN: 3}
    assert outbox.read_page(share, to, ONE) == b"1"
    assert share.read(f"{folder}/abcdefg2.1.page", 9) == b"1"
    for _ in range(2):
        outbox.remove_page(share, to, ONE)
    assert outbox.list_pages(share, "core", to) == [TWO, TEN]


def test_each_recipient_has_a_separate_folder_in_the_senders_outbox(share: MemoryShare) -> None:
    """SEND-6."""
    outbox.publish_page(share, "scout", ONE, b"x")
    assert outbox.list_pages(share, "core", "ada") == []
    assert outbox.list_pages(share, "core", None) == []
    assert outbox.list_pages(share, "scout", "core") == []


def test_outbox_ignores_junk_files_and_replaces_a_folder_named_like_a_message_file(
    share: MemoryShare,
) -> None:
    """LAYOUT-1."""
    share.write("peers/core/outbox/feed/core.abcdefg2.1.page", b"x")  # an inbox file name
    share.write("peers/core/outbox/feed/abcdefg2.1.page.bak", b"x")
    share.make_folder("peers/core/outbox/feed/abcdefg2.2.page")
    assert outbox.list_pages(share, "core", None) == [TWO]
    assert get_own_sizes(share, None) == {TWO: None}
    with pytest.raises(SpecialFileError):
        outbox.read_page(share, None, TWO)
    outbox.publish_page(share, None, TWO, b"mine")  # The owner removes the folder.
    assert get_own_sizes(share, None) == {TWO: 4}


def test_outbox_page_at_size_limit_can_be_read_but_larger_one_cannot(share: MemoryShare) -> None:
    """ENV-1."""
    outbox.publish_page(share, None, ONE, b"x" * limits.page_bytes_max)
    assert len(outbox.read_page(share, None, ONE)) == limits.page_bytes_max
    outbox.publish_page(share, None, ONE, b"x" * (limits.page_bytes_max + 1))
    with pytest.raises(OversizedError):
        outbox.read_page(share, None, ONE)


def test_publishing_messages_writes_only_to_own_folder(share: MemoryShare) -> None:
    """LAYOUT-4."""
    recorder = FaultyShare(share)
    for to in (None, "scout"):
        outbox.publish_page(recorder, to, ONE, b"x")
        outbox.remove_page(recorder, to, ONE)
    written = {
        call.path for call in recorder.calls if call.op in ("place", "remove", "make_folder")
    }
    assert written
    assert all(path.startswith(f"{layout.peer_folder('core')}/outbox/") for path in written)


def test_finding_outbox_pages_only_lists_the_folder_and_reads_no_file(share: MemoryShare) -> None:
    """LAYOUT-3."""
    recorder = FaultyShare(share)
    outbox.list_pages(recorder, "core", None)
    get_own_sizes(recorder, "scout")
    assert {call.op for call in recorder.calls} == {"names", "entries"}
