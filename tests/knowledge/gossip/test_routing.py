"""Tests for routing direct messages between clusters, exactly once."""

from __future__ import annotations

from itertools import product
from typing import Any

import pytest

from peer.bus.mail.attachments import AttachmentSource, join_attachments
from peer.bus.mail.cancel import cancel_message
from peer.bus.mail.pending import list_pending_messages
from peer.bus.mail.replies import send_reply, wait_for_stage
from peer.bus.mail.trace import build_trace
from peer.home.item_kinds import load_stored_item
from peer.interfaces.sending import describe_delivery
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError
from soma_protocol.governance.documents import Rule
from soma_protocol.messages import Insight, Question, Relay
from soma_protocol.page import ALL
from soma_protocol.records import replace
from soma_protocol.signing import root_fingerprint
from tests.support import homes
from tests.support.links import (
    add_bridge,
    forge_receipt,
    make_linked_clusters,
    read_inbox,
    read_inbox_texts,
    run_all_rounds,
)
from tests.support.network import Network


@pytest.mark.costly
def test_cross_cluster_message_stays_pending_until_recipients_receipt_returns() -> None:
    """LINK-13."""
    lab, region = make_linked_clusters("lab", "eu")
    ada = lab.peers["ada"]
    core = region.peers["core"]
    lab.send("ada", "core@eu", "hello")
    run_all_rounds([lab, region], 1)
    assert read_inbox_texts(core) == ["hello"]
    assert homes.count_open_pages(ada, "core@eu") == 1, "only the receipt closes the page"
    run_all_rounds([lab, region], 4)
    assert homes.count_open_pages(ada, "core@eu") == 0
    assert read_inbox_texts(core) == ["hello"]


@pytest.mark.integration
def test_trace_shows_processed_when_bridge_and_recipient_receipts_arrive_together() -> None:
    lab, region = make_linked_clusters("lab", "eu")
    lab.send("ada", "core@eu", "hello")
    ada = lab.peers.pop("ada")  # ada receives both receipts in the same tick.
    run_all_rounds([lab, region], 7)
    lab.peers["ada"] = ada
    run_all_rounds([lab], 1)
    assert build_trace(ada.home, ada.identity, homes.list_sent(ada, 1)[0]).state == "processed"


@pytest.mark.integration
def test_messages_and_attachments_across_two_bridges_are_delivered_exactly_once() -> None:
    """LINK-15."""
    networks = make_linked_clusters("lab", "eu", "plant")
    lab = networks[0]
    plant = networks[2]
    core = plant.peers["core"]
    content = b"1,2,3\n" * 20_000
    for number in range(4):
        lab.send("ada", "core@plant", f"{number}")
    lab.send("ada", "core@plant", "4", files=[AttachmentSource("f.csv", lambda: [content])])
    run_all_rounds(networks, 16)
    assert read_inbox_texts(core) == list("01234")
    message = read_inbox(core)[-1]
    assert [file["name"] for file in message.attachments] == ["f.csv"]
    item = load_stored_item(homes.get_message(core, message.id).data, True)
    assert join_attachments(core, item.head.attachments) == content
    assert homes.count_open_pages(lab.peers["ada"], "core@plant") == 0
    for network in networks:
        assert [name for name in network.peers if network.quarantined(name)] == []
        assert read_inbox_texts(network.peers["ada"]) == [], (
            "members of intermediate clusters receive nothing"
        )


@pytest.mark.integration
def test_manual_and_automatic_answers_reach_asker_in_another_cluster() -> None:
    lab, region = make_linked_clusters("lab", "eu")
    ada = lab.peers["ada"]
    core = region.peers["core"]
    region.send("core", ALL, Insight(text="pump seven leaks when the gasket is dry"))
    region.run_rounds(1)
    lab.send("ada", "core@eu", Question(text="why does pump seven leak?"))
    run_all_rounds([lab, region], 6)
    [answer] = read_inbox(ada)
    assert (answer.sender, answer.kind) == ("core@eu", "answer")
    assert "gasket" in answer.text
    send_reply(core, read_inbox(core)[0].id, "and oil it")
    run_all_rounds([lab, region], 6)
    assert read_inbox_texts(ada)[1] == "and oil it"
    assert read_inbox(ada)[1].details["via"] == ["to-eu"]


@pytest.mark.parametrize("roots", [True, False])
@pytest.mark.integration
def test_receipt_forged_by_bridge_is_quarantined(roots: bool) -> None:
    """LINK-15."""
    lab, region = make_linked_clusters("lab", "eu", roots=roots)
    ada = lab.peers["ada"]
    [sent] = lab.send("ada", "core@eu", "hello").ids
    lab.send("to-eu", "ada", forge_receipt(lab, "core@eu"))
    lab.run_rounds(1)
    assert homes.count_open_pages(ada, "core@eu") == 1
    trace = build_trace(ada.home, ada.identity, homes.get_message(ada, sent))
    assert trace.state in ("delivered", "forwarded")
    assert lab.quarantine_rules("ada") == {"LINK-14"}
    run_all_rounds([lab, region], 7)
    assert read_inbox_texts(region.peers["core"]) == (["hello"] if roots else [])
    assert homes.count_open_pages(ada, "core@eu") == (0 if roots else 1)


@pytest.mark.integration
def test_rejected_message_is_delivered_once_stewards_pin_the_remote_root() -> None:
    """LINK-18."""
    lab, region = networks = make_linked_clusters("lab", "eu", roots=False)
    lab.send("ada", "core@eu", "hello")
    run_all_rounds(networks, 3)
    assert read_inbox_texts(region.peers["core"]) == []
    for local, remote in ((region, lab), (lab, region)):
        assert len(list_pending_messages(lab.peers["ada"])) == 1
        local.linked[remote.cluster] = root_fingerprint(remote.network)
        local.sign_roster(local.members())
        run_all_rounds(networks, 8)
        # The author needs the pinned root too, for the recipient's encryption key.
        assert read_inbox_texts(region.peers["core"]) == (["hello"] if local is lab else [])
    assert homes.count_open_pages(lab.peers["ada"], "core@eu") == 0


@pytest.mark.integration
def test_member_with_two_links_routes_mail_between_both_neighbouring_clusters() -> None:
    """LINK-18."""
    lab, region, plant = networks = make_linked_clusters("lab", "eu", "plant")
    hub = region.peers["to-lab"]
    plant_bridge = plant.peers["to-eu"]
    region.roles |= {"to-lab": ("link/lab", "link/plant"), "to-plant": ()}
    region.sign_roster(region.members())
    hub.linked["plant"] = plant_bridge
    plant_bridge.linked["eu"] = hub
    lab.send("ada", "core@plant", "hello")
    run_all_rounds(networks, 7)
    assert read_inbox_texts(plant.peers["core"]) == ["hello"]
    assert homes.count_open_pages(lab.peers["ada"], "core@plant") == 0


@pytest.mark.integration
def test_unacknowledged_message_is_retried_through_another_bridge() -> None:
    """LINK-15."""
    lab, region = make_linked_clusters("lab", "eu")
    add_bridge(lab, region, "second-")
    run_all_rounds([lab, region], 2)
    ada = lab.peers["ada"]
    lab.send("ada", "core@eu", "hello")
    [first] = {page.audience for page in homes.list_pages(ada) if page.audience.endswith("@lab")}
    for _ in range(14):
        lab.clock.advance(6 * 3_600_000)
        for network in (lab, region):
            for name in sorted(network.peers):
                if name != first.partition("@")[0]:
                    network.tick(name)
    assert read_inbox_texts(region.peers["core"]) == ["hello"]
    assert homes.count_open_pages(ada, "core@eu") == 0
    run_all_rounds([lab, region], 6)
    assert read_inbox_texts(region.peers["core"]) == ["hello"], (
        "the first bridge's late copy is not delivered again"
    )


@pytest.mark.costly
def test_send_to_unlinked_cluster_raises_not_found() -> None:
    lab, _ = make_linked_clusters("lab", "eu")
    lab.roles["to-eu"] = ()
    lab.sign_roster(lab.members())
    lab.run_rounds(1)
    with pytest.raises(NotFoundError, match=r"lab.*eu.*peer network link add"):
        lab.send("ada", "core@eu", "hello")


def test_send_to_mistyped_remote_address_returns_a_warning() -> None:
    lab, region = make_linked_clusters("lab", "eu")
    run_all_rounds([lab, region], 1)
    for to, warning in (("cora@eu", "no known peer named cora"), ("core@ue", "unknown cluster ue")):
        sent = lab.send("ada", to, "hello")
        assert warning in describe_delivery(sent)
        assert "no route" in describe_delivery(replace(sent, state="queued", error="no route"))
    assert lab.send("ada", "core@eu", "hello").warnings == ()


@pytest.mark.integration
def test_message_to_unknown_remote_peer_gets_one_unreachable_note_and_expires() -> None:
    """LINK-15."""
    networks = make_linked_clusters("lab", "eu", "plant")
    lab = networks[0]
    ada = networks[0].peers["ada"]
    [sent] = lab.send("ada", "cora@plant", "hello").ids
    run_all_rounds(networks, 12)
    assert (
        read_inbox_texts(ada)[0] == "cora@plant cannot be reached: plant has no member of that name"
    )
    assert read_inbox(ada)[0].re == sent
    assert homes.count_open_pages(ada, "cora@plant") == 1, "a note is not a receipt"
    homes.make_overdue(ada, sent)
    run_all_rounds(networks, 6)
    assert homes.get_message(ada, sent).state == "expired"
    assert cancel_message(ada.home, sent, lab.clock.wall_ms()).previous_state == "expired"
    run_all_rounds(networks, 10, hours=24)
    assert len(read_inbox_texts(ada)) == 1, "only one note for all retries"
    assert homes.count_open_pages(ada, "cora@plant") == 0, "expiry closes the page"


@pytest.mark.integration
def test_messages_over_an_authors_daily_forwarding_limit_are_delayed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """LINK-15."""
    monkeypatch.setattr("soma_protocol.limits.author_daily_max", 2)
    lab, region = make_linked_clusters("lab", "eu")
    for number in range(5):
        lab.send("ada", "core@eu", f"{number}")
    lab.clock.advance(3_600_000)
    for _ in range(3):
        for network in (lab, region):
            for name in sorted(network.peers):
                network.tick(name)
    assert read_inbox_texts(region.peers["core"]) == ["0", "1"]
    run_all_rounds([lab, region], 15, hours=24)
    assert read_inbox_texts(region.peers["core"]) == list("01234")


def capture_relay(lab: Network, to: str) -> Relay:
    """Send a message from ada and return the relay that she gives to the bridge."""
    lab.send("ada", to, "pay the bill")
    page = canonical.decode(homes.list_pages(lab.peers["ada"], "to-eu@lab")[-1].data)
    body = load_stored_item(canonical.encode(page["items"][0]), understood=True).body
    assert isinstance(body, Relay)
    return body


@pytest.mark.costly
def test_message_forwarded_by_member_that_is_neither_author_nor_bridge_is_quarantined() -> None:
    """Otherwise any member could delay and replay other peers' messages (LINK-13)."""
    lab, region = make_linked_clusters("lab", "eu")
    body = capture_relay(lab, "core@eu")
    region.send("ada", "core", body)
    region.send("ada", "to-lab", body)
    for name in ("core", "to-lab") * 2:
        region.tick_alone(name)
    assert read_inbox_texts(region.peers["core"]) == []
    assert "LINK-13" in region.quarantine_rules("core")
    assert "LINK-13" in region.quarantine_rules("to-lab")
    lab.send("core", "to-eu", body)
    run_all_rounds([lab], 1)
    assert "LINK-13" in lab.quarantine_rules("to-eu")


@pytest.mark.integration
def test_remote_peers_new_key_is_accepted_once_its_roster_lists_it() -> None:
    """LINK-14."""
    lab, region = make_linked_clusters("lab", "eu")
    ada = lab.peers["ada"]
    lab.send("ada", "core@eu", "hello")
    run_all_rounds([lab, region], 7)
    region.rekey("core")
    region.run_rounds(1)
    lab.send("ada", "core@eu", "and again")
    run_all_rounds([lab, region], 8)
    assert read_inbox_texts(region.peers["core"]) == ["hello", "and again"]
    assert homes.count_open_pages(ada, "core@eu") == 0
    region.send("core", "ada@lab", "it is me")
    run_all_rounds([lab, region], 4)
    assert "LINK-14" not in lab.quarantine_rules("ada")
    assert read_inbox_texts(ada) == ["it is me"]


@pytest.mark.parametrize(("author", "recipient"), [("ada", "to-lab@eu"), ("to-eu", "to-lab@eu")])
@pytest.mark.integration
def test_bridge_identities_can_send_and_receive_cross_cluster_messages(
    author: str, recipient: str
) -> None:
    lab, region = make_linked_clusters("lab", "eu")
    lab.send(author, recipient, "hello")
    run_all_rounds([lab, region], 8)
    core = region.peers[recipient.partition("@")[0]]
    assert read_inbox_texts(core) == ["hello"]
    assert homes.count_open_pages(lab.peers[author], recipient) == 0
    send_reply(core, read_inbox(core)[0].id, "and to you")
    run_all_rounds([lab, region], 8)
    assert read_inbox_texts(lab.peers[author]) == ["and to you"]
    assert homes.count_open_pages(core, f"{author}@lab") == 0


@pytest.mark.integration
def test_wait_returns_when_remote_recipient_has_processed_the_message() -> None:
    lab, region = make_linked_clusters("lab", "eu")
    sent = lab.send("ada", "core@eu", "hello")

    def pause(_seconds: float) -> None:
        run_all_rounds([lab, region], 1)

    wait_for_stage(lab.peers["ada"], sent.ids, "processed", 4 * 24 * 3_600.0, pause)
    assert read_inbox_texts(region.peers["core"]) == ["hello"]


@pytest.mark.costly
def test_charter_can_forbid_cross_cluster_messages_while_allowing_local_ones() -> None:
    lab, region = make_linked_clusters("lab", "eu")
    lab.sign_charter(Rule(effect="forward", kind="note", verdict="forbidden"))
    lab.run_rounds(1)
    with pytest.raises(HumanNeededError, match="forward"):
        lab.send("ada", "core@eu", "hello")
    lab.send("ada", "core", "hello")
    run_all_rounds([lab, region], 2)
    assert read_inbox_texts(lab.peers["core"]) == ["hello"]


@pytest.mark.integration
def test_malformed_or_oversized_cross_cluster_messages_do_not_block_valid_ones() -> None:
    """LINK-13."""
    lab, region = make_linked_clusters("lab", "eu")
    pages: list[dict[str, Any]] = [{}, {"signed": []}, {"signed": {"type": "soma/receipt/1"}}]
    for to, page in product(("core", "to-eu"), pages):
        lab.send("ada", to, Relay(page=page))
        lab.send("ada", to, Relay(mail=page, card=page))
    lab.send("ada", "core@eu", "x" * 44_000)
    with pytest.raises(UsageError, match="limit between clusters"):
        lab.send("ada", "core@eu", "x" * 46_000)
    run_all_rounds([lab, region], 4)
    assert len(read_inbox_texts(region.peers["core"])[0]) == 44_000
    assert lab.quarantine_rules("core")


@pytest.mark.integration
def test_intermediate_bridge_retries_through_a_different_next_hop() -> None:
    """LINK-15."""
    lab, region, plant = networks = make_linked_clusters("lab", "eu", "plant")
    add_bridge(region, plant, "second-")
    run_all_rounds(networks, 1)
    for number in range(6):
        lab.send("ada", "core@plant", f"{number}")
    run_all_rounds([lab, region], 4)  # ada retries once during these rounds.
    for name in ("second-eu", "core"):
        plant.tick(name)
    assert sorted(read_inbox_texts(plant.peers["core"])) == list("012345")
