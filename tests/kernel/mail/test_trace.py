"""Tests for tracing a message's page and receipt in the shared folder."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest

from peer.kernel.mail.trace import inspect_shared_folder, trace_message
from soma_protocol import peer_documents
from soma_protocol.peer_documents import RefusedPage, StreamReceipt, verify_receipt
from soma_registry import layout
from tests.support import homes
from tests.support.faulty_share import Fault
from tests.support.network import CLUSTER, FIVE_PEERS, Network

PATH = layout.receipt_path("librarian", CLUSTER, "core")


@pytest.fixture
def network() -> Network:
    network = Network(FIVE_PEERS)
    network.run_rounds(2)
    return network


def list_facts(network: Network, item: str) -> list[tuple[str, str]]:
    core = network.peers["core"]
    inspection = inspect_shared_folder(
        core.share, core.home, core.identity, homes.get_message(core, item)
    )
    assert inspection.error is None
    return [(fact.what, fact.text) for fact in inspection.facts]


def rewrite_receipt(
    network: Network, change: Callable[[StreamReceipt], StreamReceipt | None]
) -> None:
    """Apply `change` to each stream in librarian's receipt for core; None removes the stream."""
    recipient = network.peers["librarian"]
    data = network.read_file(PATH)
    genuine = verify_receipt(data, network.network, recipient.address, f"core@{CLUSTER}")
    streams = tuple(stream for stream in map(change, genuine.streams) if stream is not None)
    network.files.write(
        PATH, peer_documents.sign_peer_document(replace(genuine, streams=streams), recipient.signer)
    )


@pytest.mark.parametrize(
    ("change", "status", "text"),
    [
        (lambda stream: stream, "processed", "received and processed"),
        (lambda stream: replace(stream, processed=0), "received", "not processed yet"),
        (
            lambda stream: replace(stream, refused=(RefusedPage(seq=1, rule="PAGE-11"),)),
            "refused",
            "refused by rule PAGE-11",
        ),
        (
            lambda stream: replace(stream, received=0, processed=0, head=None, damaged=(1,)),
            "unconfirmed",
            "damaged",
        ),
        (
            lambda stream: replace(stream, received=0, processed=0, head=None),
            "unconfirmed",
            "not acknowledged",
        ),
        (lambda stream: None, "unconfirmed", "not acknowledged yet"),
    ],
)
def test_trace_reports_message_status_from_recipients_receipt(
    network: Network,
    change: Callable[[StreamReceipt], StreamReceipt | None],
    status: str,
    text: str,
) -> None:
    (item,) = network.send("core", "librarian", "hello").ids
    network.tick("librarian")
    rewrite_receipt(network, change)
    facts = list_facts(network, item)
    assert facts[-1][0] == status
    assert text in facts[-1][1]
    # The recipient has removed the page. Without a receipt it counts as missing.
    assert [fact[0] for fact in facts[:-1]] == ([] if status != "unconfirmed" else ["missing"])


def test_trace_finds_page_in_senders_outbox_if_inbox_is_not_writable(network: Network) -> None:
    denied = Fault(name="denied", op="place", path="peers/librarian/inbox/*", times=-1)
    (item,) = network.send("core", "librarian", "hello", denied).ids
    (location, _) = list_facts(network, item)
    assert location == ("present", "the page is in core's outbox, for librarian to fetch")


def test_trace_reports_page_as_missing_if_inbox_cannot_be_listed(network: Network) -> None:
    (item,) = network.send("core", "librarian", "hello").ids
    denied = Fault(name="denied", op="entries", path="peers/librarian/inbox", times=-1)
    with network.inject_faults("core", denied):
        assert list_facts(network, item)[0][0] == "missing"


def test_trace_reports_error_and_no_facts_if_shared_folder_is_unavailable(network: Network) -> None:
    (item,) = network.send("core", "librarian", "hello").ids
    core = network.peers["core"]
    with network.inject_faults("core", Fault(name="unavailable", times=-1)):
        inspection = inspect_shared_folder(
            core.share, core.home, core.identity, homes.get_message(core, item)
        )
    assert inspection.facts == ()
    assert "unavailable" in (inspection.error or "")


def test_trace_of_queued_message_finds_nothing_in_shared_folder(network: Network) -> None:
    outage = Fault(name="unavailable", times=-1)
    (item,) = network.send("core", "librarian", "hello", outage).ids
    assert list_facts(network, item) == []


@pytest.mark.integration
def test_trace_of_expired_message_has_state_expired(network: Network) -> None:
    (item,) = network.send("core", "librarian", "hello").ids
    network.run_rounds(34, hours=24, only=[name for name in FIVE_PEERS if name != "librarian"])
    core = network.peers["core"]
    assert trace_message(core.home, core.identity, homes.get_message(core, item)).state == "expired"
