"""Valid insights reach newcomers and returning members, however old they are."""

from __future__ import annotations

import pytest

from peer.bus.delivery import renewal
from peer.bus.mail.erase import erase_item
from peer.bus.mail.replies import retract_item
from peer.service.tick import retention
from soma_protocol.governance.documents import KeyState
from soma_protocol.messages import Dispute, Endorsement, Insight, Question
from soma_protocol.page import ALL
from soma_registry import layout
from tests.support import homes
from tests.support.links import make_linked_clusters, run_all_rounds
from tests.support.network import Network, make_network, send_items

pytestmark = pytest.mark.integration


def share(network: Network, author: str, text: str, *supersedes: str) -> str:
    return network.send(author, ALL, Insight(text=text, supersedes=supersedes)).ids[0]


def run_days(network: Network, days: int, *names: str) -> None:
    """Let time pass in steps of five days."""
    network.run_rounds(days // 5, hours=5 * 24, only=names)


def admit_newcomer(network: Network) -> None:
    members = network.members()
    members["new"] = {network.add_peer("new").signer.key: "active"}
    network.sign_roster(members)
    network.run_rounds(2)


def list_texts(network: Network, name: str) -> set[str]:
    return {node.text for node in homes.list_nodes(network.peers[name], "insight")}


def list_links(network: Network, name: str, item_id: str) -> set[str]:
    return {edge.link for edge in homes.list_incoming_links(network.peers[name], item_id)}


def read_feed(network: Network, name: str) -> bytes:
    return b"".join(map(network.read_file, network.list_files(layout.feed_folder(name))))


def test_knowledge_reaches_a_newcomer_and_a_returning_member_after_500_days() -> None:
    """KEEP-1."""
    network = make_network("core", "scout", "smith")
    valid, old, wrong, private = (
        share(network, "core", text) for text in ("valid", "old", "wrong", "private")
    )
    network.run_rounds(2)
    core = network.peers["core"]
    share(network, "core", "corrected", old)
    retract_item(core, wrong, "")
    erase_item(core, private)
    network.send("core", ALL, Question(text="short-lived"))
    network.send("scout", ALL, Endorsement(), re=valid)
    network.send("scout", ALL, Dispute(reason="outdated"), re=old)
    run_days(network, 500, "core", "scout")
    assert b"short-lived" not in read_feed(network, "core")
    assert len(network.list_files(layout.feed_folder("core"))) <= 2
    for path in network.list_files(layout.feed_folder("core")):
        network.memory.remove(path)

    admit_newcomer(network)

    for name in ("core", "scout", "smith", "new"):
        assert list_texts(network, name) - {"wrong"} == {"valid", "old", "corrected"}
        assert list_links(network, name, valid) == {"supports"}
        assert list_links(network, name, old) == {"supersedes", "refutes"}
        assert list_links(network, name, wrong) == {"retracts"}
    assert "wrong" not in list_texts(network, "new")
    retract_item(core, valid, "")
    network.run_rounds(2)
    assert "retracts" in list_links(network, "new", valid)
    assert network.run_until_idle()


def test_renewed_insight_is_not_received_again_by_members_that_have_it() -> None:
    """KEEP-1."""
    network = make_network()
    share(network, "core", "first")
    share(network, "core", "second")
    network.run_rounds(2)
    for _ in range(80):
        run_days(network, 5, "core")
        assert network.tick("scout").received == 0


def test_long_run_of_insights_loses_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """KEEP-1."""
    monkeypatch.setattr(retention, "MAX_FEED_PAGES", 20)
    network = make_network()
    texts = {f"fact {number}" for number in range(60)}
    for text in sorted(texts):
        share(network, "core", text)
    network.tick("core")
    assert len(network.list_files(layout.feed_folder("core"))) <= 25
    network.tick("scout")
    assert list_texts(network, "scout") == texts


@pytest.mark.parametrize("old_key_state", ["retired", "compromised"])
def test_old_insights_are_signed_again_after_a_key_change(old_key_state: KeyState) -> None:
    """KEEP-1, REKEY-1."""
    network = make_network()
    insight_id = share(network, "core", "old")
    run_days(network, 150)
    network.admit_next_key("core", old_key_state)
    network.run_rounds(2)
    admit_newcomer(network)
    for name in ("scout", "new"):
        keys = homes.get_signing_keys(network.peers[name], [insight_id])
        assert keys == {insight_id: network.peers["core"].signer.key}


def restore_after_publishing(network: Network) -> None:
    """Restore a backup of `core` that lacks an insight, a retraction and an erasure."""
    share(network, "core", "before")
    wrong = share(network, "core", "wrong")
    private = share(network, "core", "private")
    backup = network.backup("core")
    share(network, "core", "after")
    retract_item(network.peers["core"], wrong, "")
    erase_item(network.peers["core"], private)
    run_days(network, 120)
    network.restart("core", backup)
    network.repair("core")
    network.run_rounds(2)


def test_restored_author_recovers_insights_published_after_the_backup() -> None:
    """KEEP-3."""
    network = make_network()
    restore_after_publishing(network)
    run_days(network, 200)
    admit_newcomer(network)
    assert list_texts(network, "new") == {"before", "after"}


def test_recovered_insights_are_not_signed_again_if_their_key_is_compromised() -> None:
    """KEEP-3."""
    network = make_network()
    restore_after_publishing(network)
    network.admit_next_key("core", "compromised")
    network.run_rounds(2)
    admit_newcomer(network)
    assert list_texts(network, "new") - {"wrong"} == {"before"}
    assert "discarded_items" in {
        problem.key for problem in homes.list_problems(network.peers["core"])
    }


def test_newcomer_reads_the_insights_of_a_member_whose_key_was_retired() -> None:
    """KEEP-4."""
    network = make_network()
    share(network, "core", "first")
    share(network, "core", "second")
    run_days(network, 100)
    members = network.members()
    members["core"] = dict.fromkeys(members["core"], "retired")
    network.sign_roster(members)
    admit_newcomer(network)
    assert list_texts(network, "new") == {"first", "second"}


def test_author_is_told_before_the_oldest_insights_are_dropped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """KEEP-2."""
    monkeypatch.setattr(renewal, "MAX_LASTING_BYTES", 10_000)
    monkeypatch.setattr(retention, "MAX_FEED_PAGES", 1)
    network = make_network()

    def list_levels() -> list[str]:
        problems = homes.list_problems(network.peers["core"])
        return [problem.severity for problem in problems if problem.kind == "knowledge_limit"]

    ids = [share(network, "core", f"fact{number} " + "a" * 2_000) for number in range(4)]
    run_days(network, 5)
    assert list_levels() == ["warn"]
    ids += [share(network, "core", f"fact{number} " + "a" * 2_000) for number in range(4, 8)]
    run_days(network, 25)
    assert list_levels() == ["critical"]
    assert b"fact0" in read_feed(network, "core")
    run_days(network, 120)
    feed = read_feed(network, "core")
    assert [number for number in range(8) if b"fact%d" % number in feed] == [4, 5, 6, 7]
    for item_id in ids[2:]:
        retract_item(network.peers["core"], item_id, "")
    run_days(network, 5)
    assert list_levels() == []
    assert b"fact0" in read_feed(network, "core")


def test_import_beyond_a_links_budget_arrives_and_reaches_a_late_newcomer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """KEEP-1, LINK-12."""
    monkeypatch.setattr("soma_protocol.limits.link_daily_max", 1)
    monkeypatch.setattr("peer.knowledge.gossip.ingest.INGEST_BUDGET_DAYS", 10)
    monkeypatch.setattr(retention, "MAX_TRACKED_PAGES", 4)
    lab, region = make_linked_clusters("lab", "eu")

    def run_both(steps: int, days: int) -> None:
        for _ in range(steps):
            lab.clock.advance((days * 24 - 6) * 3_600_000)
            run_all_rounds([lab, region], 1)

    texts = {f"fact {number}" for number in range(16)}
    for text in sorted(texts):
        send_items(lab.peers["ada"], [ALL], [Insight(text=text)])
    run_both(80, 5)
    assert list_texts(region, "core") == texts
    assert all(
        homes.list_bridges(region.peers["core"], node.id)
        for node in homes.list_nodes(region.peers["core"], "insight")
    )
    admit_newcomer(region)
    assert len(list_texts(region, "new")) == 10
    run_both(3, 5)
    assert list_texts(region, "new") == texts
