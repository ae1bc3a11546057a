"""File names on the share: generated names parse, and no others do."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from soma_protocol.limits import int_abs_max
from soma_registry import layout
from soma_registry.interface import check_path
from soma_registry.layout import PageName
from tests.support.strategies import base32, clusters, hashes, names, seqs

PAGE_NAME = PageName("core", "abcdefg2", 17)


def test_shared_folder_paths_match_specification() -> None:
    """LAYOUT-1."""
    digest = "0123456789abcdef" * 4
    assert layout.MARKER == "NETWORK.json"
    assert layout.document_path("soma/root/1", 1, digest) == "charter/1.root.01234567.json"
    assert layout.document_path("soma/charter/1", 12, digest) == "charter/12.charter.01234567.json"
    assert layout.document_path("soma/roster/1", 3, digest) == "charter/3.roster.01234567.json"
    assert layout.document_path("soma/order/1", 0, digest) == "orders/0123456789abcdef.json"
    assert layout.peer_folder("core") == "peers/core"
    assert layout.card_path("core") == "peers/core/card.json"
    assert layout.heartbeat_path("core") == "peers/core/heartbeat.json"
    assert layout.inbox_folder("core") == "peers/core/inbox"
    assert layout.feed_folder("core") == "peers/core/outbox/feed"
    assert layout.mail_folder("core", "scout") == "peers/core/outbox/mail/scout"
    assert layout.receipts_folder("core", "lab.eu") == "peers/core/receipts/lab.eu"
    assert layout.receipt_path("core", "lab.eu", "scout") == "peers/core/receipts/lab.eu/scout.json"
    assert layout.inbox_file_name(PAGE_NAME) == "core.abcdefg2.17.page"
    assert layout.outbox_file_name(PAGE_NAME) == "abcdefg2.17.page"


@given(names, base32, seqs)
def test_page_file_names_round_trip(name: str, epoch: str, seq: int) -> None:
    """LAYOUT-1."""
    page = PageName(name, epoch[:8], seq)
    assert layout.parse_inbox_file_name(layout.inbox_file_name(page)) == page
    assert layout.parse_outbox_file_name(layout.outbox_file_name(page), name) == page
    assert layout.parse_outbox_file_name(layout.inbox_file_name(page), name) is None
    assert layout.parse_inbox_file_name(layout.outbox_file_name(page)) is None


@given(st.sampled_from(["root", "charter", "roster", "order"]), seqs, hashes)
def test_file_names_of_halt_orders_and_other_steward_documents_are_told_apart(
    kind: str, number: int, digest: str
) -> None:
    """LAYOUT-1."""
    folder, _, name = layout.document_path(f"soma/{kind}/1", number, digest).partition("/")
    assert layout.is_order_file(name) is (kind == "order")
    assert layout.is_document_file(name) is (kind != "order")
    assert folder == (layout.ORDERS if kind == "order" else layout.CHARTER)


@pytest.mark.integration
@given(names, names, clusters, base32, seqs)
def test_every_generated_shared_folder_path_passes_the_path_safety_check(
    name: str, other: str, cluster: str, epoch: str, seq: int
) -> None:
    """LAYOUT-1, SHARE-1."""
    page = PageName(name, epoch[:8], seq)
    for path in (
        layout.card_path(name),
        layout.heartbeat_path(name),
        f"{layout.inbox_folder(other)}/{layout.inbox_file_name(page)}",
        f"{layout.feed_folder(name)}/{layout.outbox_file_name(page)}",
        f"{layout.mail_folder(name, other)}/{layout.outbox_file_name(page)}",
        layout.receipt_path(name, cluster, other),
    ):
        assert check_path(path)


JUNK = [
    "",
    ".",
    "page",
    ".page",
    "core.abcdefg2.17.page.tmp",
    ".core.abcdefg2.17.page",
    "core.abcdefg2.17.page\n",
    "core.abcdefg2.17 (1).page",
    "core.abcdefg2.17.sync-conflict.page",
    "core.abcdefg2.17.PAGE",
    "Core.abcdefg2.17.page",
    "core.ABCDEFG2.17.page",
    "core.abcdefg1.17.page",
    "core.abcdefg.17.page",
    "core.abcdefg22.17.page",
    "core.abcdefg2.017.page",
    "core.abcdefg2.0.page",
    "core.abcdefg2.-1.page",
    "core.abcdefg2..page",
    "core.abcdefg2.1e3.page",
    "core.abcdefg2.\u0661.page",
    "core.abcdefg2.1\u0661.page",
    "core.abcdefg2.10000000000000000.page",
    "-core.abcdefg2.17.page",
    "core-.abcdefg2.17.page",
    f"{'c' * 33}.abcdefg2.17.page",
    "core@lab.abcdefg2.17.page",
    "coré.abcdefg2.17.page",
]


@pytest.mark.parametrize("name", JUNK)
def test_malformed_page_file_name_is_ignored(name: str) -> None:
    """LAYOUT-1: this covers temporary files and the conflict copies of sync tools."""
    assert layout.parse_inbox_file_name(name) is None
    assert layout.parse_outbox_file_name(name.removeprefix("core."), "core") is None


def test_page_file_name_with_largest_sequence_number_and_longest_author_is_parsed() -> None:
    """LAYOUT-1."""
    assert len(str(int_abs_max)) == 16
    page = layout.parse_inbox_file_name(f"core.abcdefg2.{int_abs_max}.page")
    assert page == PageName("core", "abcdefg2", int_abs_max)
    longest = "c" * 32
    assert layout.parse_inbox_file_name(f"{longest}.abcdefg2.1.page") == PageName(
        longest, "abcdefg2", 1
    )


@pytest.mark.parametrize(
    "name",
    [
        "1.root.01234567.json\n",
        "0.root.01234567.json",
        "01.root.01234567.json",
        "1.order.01234567.json",
        "1.root.0123456.json",
        "1.root.012345678.json",
        "1.root.ABCDEF01.json",
        "1.root.01234567.json.tmp",
        "root.01234567.json",
        "1.root..json",
        "1.roots.01234567.json",
        "0123456789abcde.json",
        "0123456789abcdef0.json",
        "0123456789ABCDEF.json",
        "0123456789abcdef.json\n",
        "0123456789abcdef (1).json",
        "",
    ],
)
def test_malformed_steward_document_file_name_is_ignored(name: str) -> None:
    """LAYOUT-1."""
    assert not layout.is_document_file(name)
    assert not layout.is_order_file(name)
