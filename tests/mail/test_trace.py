"""What lies on the share of one message: its page, and what the receipt of its reader says."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest

from peer.mail.trace import inspect_shared_folder, trace_message
from peer.simulation.faulty_share import Fault
from soma_protocol import peer_documents
from soma_protocol.peer_documents import RefusedPage, StreamReceipt, verify_receipt
from soma_registry import layout
from tests.support import homes
from tests.support.network import CLUSTER, FIVE_PEERS, Network

PATH = layout.receipt_path("librarian", CLUSTER, "core")


@pytest.fixture
def network() -> Network:
    made = Network(FIVE_PEERS)
    made.run_rounds(2)
    return made


def facts(network: Network, item: str) -> list[tuple[str, str]]:
    core = network.peers["core"]
    found = inspect_shared_folder(
        core.share, core.home, core.identity, homes.get_message(core, item)
    )
    assert found.fault is None
    return [(fact.what, fact.text) for fact in found.facts]


def rewrite(network: Network, change: Callable[[StreamReceipt], StreamReceipt | None]) -> None:
    """The librarian's receipt for core says something else of each stream; None leaves it out."""
    reader = network.peers["librarian"]
    data = network.memory.read(PATH, 1 << 20)
    true = verify_receipt(data, network.network, reader.address, f"core@{CLUSTER}")
    streams = tuple(line for line in map(change, true.streams) if line is not None)
    network.memory.write(
        PATH, peer_documents.sign_peer_document(replace(true, streams=streams), reader.signer)
    )


@pytest.mark.parametrize(
    ("change", "what", "text"),
    [
        (lambda line: line, "processed", "received and processed"),
        (lambda line: replace(line, processed=0), "received", "not processed yet"),
        (
            lambda line: replace(line, refused=(RefusedPage(seq=1, rule="PAGE-11"),)),
            "refused",
            "refused by rule PAGE-11",
        ),
        (
            lambda line: replace(line, received=0, processed=0, head=None, damaged=(1,)),
            "waits",
            "damaged",
        ),
        (
            lambda line: replace(line, received=0, processed=0, head=None),
            "waits",
            "nothing about it",
        ),
        (lambda line: None, "waits", "nothing about it yet"),
    ],
)
def test_what_a_receipt_says_of_a_message(
    network: Network,
    change: Callable[[StreamReceipt], StreamReceipt | None],
    what: str,
    text: str,
) -> None:
    (item,) = network.send("core", "librarian", "hello").ids
    network.tick("librarian")
    rewrite(network, change)
    told = facts(network, item)
    assert told[-1][0] == what
    assert text in told[-1][1]
    # Whoever has it has cleared its page away; else its author will put it back.
    assert [fact[0] for fact in told[:-1]] == ([] if what != "waits" else ["missing"])


def test_a_page_that_waits_to_be_fetched_lies_with_its_author(network: Network) -> None:
    denied = Fault(name="denied", op="place", path="peers/librarian/inbox/*", times=-1)
    (item,) = network.send("core", "librarian", "hello", denied).ids
    (lies, _) = facts(network, item)
    assert lies == ("placed", "its page is in the outbox of core, for librarian to fetch")


def test_an_inbox_that_cannot_be_listed_is_told(network: Network) -> None:
    (item,) = network.send("core", "librarian", "hello").ids
    denied = Fault(name="denied", op="entries", path="peers/librarian/inbox", times=-1)
    with network.inject_faults("core", denied):
        assert facts(network, item)[0][0] == "missing"


def test_a_share_that_fails_is_a_fault_and_no_fact(network: Network) -> None:
    (item,) = network.send("core", "librarian", "hello").ids
    core = network.peers["core"]
    with network.inject_faults("core", Fault(name="unavailable", times=-1)):
        found = inspect_shared_folder(
            core.share, core.home, core.identity, homes.get_message(core, item)
        )
    assert found.facts == ()
    assert "unavailable" in (found.fault or "")


def test_a_message_in_no_page_lies_nowhere(network: Network) -> None:
    away = Fault(name="unavailable", times=-1)
    (item,) = network.send("core", "librarian", "hello", away).ids
    assert facts(network, item) == []


def test_a_message_that_expired_says_so(network: Network) -> None:
    (item,) = network.send("core", "librarian", "hello").ids
    network.run_rounds(34, hours=24, only=[name for name in FIVE_PEERS if name != "librarian"])
    core = network.peers["core"]
    assert trace_message(core.home, core.identity, homes.get_message(core, item)).state == "expired"
