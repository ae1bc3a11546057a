"""Messages cross between clusters, over members who belong to both, exactly once."""

from __future__ import annotations

from typing import Any

import pytest

from peer.core.context import Context
from peer.formatting.output import describe_delivery
from peer.mail.attachments import AttachmentSource
from peer.mail.cancel import cancel_message
from peer.mail.encryption import decrypt_item
from peer.mail.mailbox import Mailbox
from peer.mail.message import Message
from peer.mail.pending import list_pending_messages
from peer.mail.replies import send_reply, wait_for_stage
from peer.mail.trace import trace_message
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError
from soma_protocol.governance.documents import Rule
from soma_protocol.messages import Insight, Note, Question, Relay, load_stored_item
from soma_protocol.page import ALL
from soma_protocol.peer_documents import Card, Receipt, StreamReceipt, sign_peer_document
from soma_protocol.signing import Signer, root_fingerprint
from tests.gossip.test_forward import join, linked, rounds
from tests.support import homes
from tests.support.network import Network


def inbox(peer: Context) -> list[Message]:
    """What a person finds there."""
    return Mailbox(peer.home, peer.identity).to_messages(homes.list_inbox(peer))


def texts(peer: Context) -> list[str]:
    return [one.text for one in inbox(peer)]


def opened(peer: Context, message: Message) -> str:
    """The text of an encrypted note."""
    item = load_stored_item(homes.get_message(peer, message.id).data, understood=True)
    found = decrypt_item(peer, item, peer.address)
    assert found is not None
    assert isinstance(found.item.body, Note)
    return found.item.body.text


def test_a_message_crosses_and_the_readers_receipt_comes_back() -> None:
    """LINK-13."""
    lab, region = linked("lab", "eu")
    ada = lab.peers["ada"]
    core = region.peers["core"]
    lab.send("ada", "core@eu", "hello")
    rounds([lab, region], 3)
    assert texts(core) == ["hello"]
    assert homes.count_open_pages(ada, "core@eu") == 1, "only the receipt ends it"
    rounds([lab, region], 4)
    assert homes.count_open_pages(ada, "core@eu") == 0
    assert texts(core) == ["hello"]


def test_a_trace_does_not_end_with_the_carrier_once_the_reader_has_it() -> None:
    lab, region = linked("lab", "eu")
    lab.send("ada", "core@eu", "hello")
    ada = lab.peers.pop("ada")  # she hears of both in one tick
    rounds([lab, region], 7)
    lab.peers["ada"] = ada
    rounds([lab], 1)
    assert trace_message(ada.home, ada.identity, homes.list_sent(ada, 1)[0]).state == "processed"


def test_messages_cross_two_bridges_and_back_once_each() -> None:
    """LINK-15."""
    networks = linked("lab", "eu", "plant")
    lab = networks[0]
    plant = networks[2]
    for number in range(5):
        lab.send("ada", "core@plant", f"{number}")
    rounds(networks, 16)
    assert texts(plant.peers["core"]) == list("01234")
    assert homes.count_open_pages(lab.peers["ada"], "core@plant") == 0
    for network in networks:
        assert [name for name in network.peers if network.quarantined(name)] == []
        assert texts(network.peers["ada"]) == [], "who only carries is not bothered"


def test_an_answer_by_hand_and_one_by_itself_go_back_to_who_asked() -> None:
    lab, region = linked("lab", "eu")
    ada = lab.peers["ada"]
    core = region.peers["core"]
    region.send("core", ALL, Insight(text="pump seven leaks when the gasket is dry"))
    region.run_rounds(1)
    lab.send("ada", "core@eu", Question(text="why does pump seven leak?"))
    rounds([lab, region], 6)
    [answer] = inbox(ada)
    assert (answer.sender, answer.kind) == ("core@eu", "answer")
    assert "gasket" in answer.text
    send_reply(core, inbox(core)[0].id, "and oil it")
    rounds([lab, region], 6)
    assert texts(ada)[1] == "and oil it"
    assert inbox(ada)[1].more["via"] == ["to-eu"]


def test_files_go_along_from_hop_to_hop() -> None:
    networks = linked("lab", "eu", "plant")
    ada = networks[0].peers["ada"]
    core = networks[2].peers["core"]
    content = b"1,2,3\n" * 20_000
    networks[0].send(
        "ada", "core@plant", "the figures", files=[AttachmentSource("f.csv", lambda: [content])]
    )
    rounds(networks, 14)
    [message] = inbox(core)
    [file] = message.attachments
    assert file["name"] == "f.csv"
    assert b"".join(core.blobs.read_chunks(file["sha256"])) == content
    assert homes.count_open_pages(ada, "core@plant") == 0


def test_only_the_reader_can_read_what_is_encrypted() -> None:
    """Also the first message: who carries shows which keys the stewards over there signed."""
    lab, region = linked("lab", "eu")
    ada = lab.peers["ada"]
    core = region.peers["core"]
    rounds([lab, region], 1)
    lab.send("ada", "core@eu", "the code is 4711", encrypt=True)
    rounds([lab, region], 4)
    [secret] = inbox(core)
    assert opened(core, secret) == "the code is 4711"
    assert not any(
        b"4711" in homes.serialize_database(region.peers[name]) for name in ("to-lab", "core")
    )
    send_reply(core, secret.id, "and mine 0815")
    rounds([lab, region], 4)
    assert [opened(ada, one) for one in inbox(ada)] == ["and mine 0815"]


def test_nothing_is_encrypted_for_a_key_that_who_carries_may_have_made_up() -> None:
    lab, region = linked("lab", "eu", roots=False)
    lab.send("ada", "core@eu", "hello")
    rounds([lab, region], 7)
    with pytest.raises(HumanNeededError, match="peer admit to-eu --link eu --root"):
        lab.send("ada", "core@eu", "the code is 4711", encrypt=True)


def test_behind_two_bridges_the_key_comes_with_the_first_receipt() -> None:
    lab, _, plant = networks = linked("lab", "eu", "plant")
    with pytest.raises(HumanNeededError, match="without --encrypt first"):
        lab.send("ada", "core@plant", "the code is 4711", encrypt=True)
    lab.send("ada", "core@plant", "hello")
    rounds(networks, 10)
    lab.send("ada", "core@plant", "the code is 4711", encrypt=True)
    rounds(networks, 5)
    assert opened(plant.peers["core"], inbox(plant.peers["core"])[1]) == "the code is 4711"


def forged(lab: Network, reader: str) -> Relay:
    """A receipt of somebody abroad for all that ada wrote, as nobody but its carrier signed it."""
    signer = Signer(b"7" * 32)
    network = "7" * 64
    now = lab.clock.wall_ms()
    name, _, cluster = reader.partition("@")
    last = homes.list_pages(lab.peers["ada"], "core@eu")[-1]
    page = canonical.decode(last.data)["signed"]
    line = StreamReceipt(
        key=page["key"],
        epoch=last.epoch,
        audience=reader,
        received=last.seq,
        processed=last.seq,
        head=last.digest,
    )
    said = Receipt(
        network=network,
        reader=reader,
        key=signer.key,
        reader_epoch="a" * 26,
        n=1,
        at=now,
        author="ada@lab",
        streams=(line,),
    )
    card = Card(network=network, name=name, cluster=cluster, key=signer.key, at=now)
    page, shown = (canonical.decode(sign_peer_document(one, signer)) for one in (said, card))
    return Relay(page=page, card=shown)


@pytest.mark.parametrize("roots", [True, False])
def test_who_carries_cannot_make_up_a_receipt(roots: bool) -> None:
    """LINK-19: not even at the first contact."""
    lab, region = linked("lab", "eu", roots=roots)
    ada = lab.peers["ada"]
    [sent] = lab.send("ada", "core@eu", "hello").ids
    lab.send("to-eu", "ada", forged(lab, "core@eu"))
    lab.run_rounds(1)
    assert homes.count_open_pages(ada, "core@eu") == 1
    told = trace_message(ada.home, ada.identity, homes.get_message(ada, sent))
    assert told.state in ("delivered", "carried")
    assert lab.quarantine_rules("ada") == {"LINK-14"}
    rounds([lab, region], 7)
    assert texts(region.peers["core"]) == (["hello"] if roots else [])
    assert homes.count_open_pages(ada, "core@eu") == (0 if roots else 1)


def test_what_was_refused_arrives_once_stewards_named_the_other_root() -> None:
    """LINK-18."""
    lab, region = networks = linked("lab", "eu", roots=False)
    lab.send("ada", "core@eu", "hello")
    rounds(networks, 3)
    assert texts(region.peers["core"]) == []
    for here, there in ((region, lab), (lab, region)):
        [waits] = list_pending_messages(lab.peers["ada"])
        assert "peer admit to-eu --link eu --root" in waits.more["next"]
        here.linked[there.cluster] = root_fingerprint(there.network)
        here.sign_roster(here.members())
        rounds(networks, 8)
        assert texts(region.peers["core"]) == ["hello"]
    assert homes.count_open_pages(lab.peers["ada"], "core@eu") == 0


def test_one_member_with_two_links_proves_each_side_to_the_other() -> None:
    """LINK-18."""
    lab, region, plant = networks = linked("lab", "eu", "plant")
    both = region.peers["to-lab"]
    end = plant.peers["to-eu"]
    region.roles |= {"to-lab": ("link/lab", "link/plant"), "to-plant": ()}
    region.sign_roster(region.members())
    both.linked["plant"] = end
    end.linked["eu"] = both
    lab.send("ada", "core@plant", "hello")
    rounds(networks, 7)
    assert texts(plant.peers["core"]) == ["hello"]
    assert homes.count_open_pages(lab.peers["ada"], "core@plant") == 0


def test_without_a_receipt_the_next_member_is_tried() -> None:
    """LINK-15."""
    lab, region = linked("lab", "eu")
    join(lab, region, "second-")
    rounds([lab, region], 2)
    ada = lab.peers["ada"]
    lab.send("ada", "core@eu", "hello")
    [first] = {page.audience for page in homes.list_pages(ada) if page.audience.endswith("@lab")}
    for _ in range(14):
        lab.clock.advance(6 * 3_600_000)
        for network in (lab, region):
            for name in sorted(network.peers):
                if name != first.partition("@")[0]:
                    network.tick(name)
    assert texts(region.peers["core"]) == ["hello"]
    assert homes.count_open_pages(ada, "core@eu") == 0
    rounds([lab, region], 6)
    assert texts(region.peers["core"]) == ["hello"], "also when the first one brings it after all"


def test_where_no_link_leads_nothing_is_written() -> None:
    lab, _ = linked("lab", "eu")
    lab.roles["to-eu"] = ()
    lab.sign_roster(lab.members())
    lab.run_rounds(1)
    with pytest.raises(NotFoundError, match="no link leads from lab to eu"):
        lab.send("ada", "core@eu", "hello")


def test_who_mistypes_an_address_is_told_at_once() -> None:
    lab, region = linked("lab", "eu")
    rounds([lab, region], 1)
    for to, said in (("cora@eu", "no peer cora is known in eu"), ("core@ue", "no cluster ue")):
        assert said in describe_delivery(lab.send("ada", to, "hello"))
    assert lab.send("ada", "core@eu", "hello").warnings == ()


def test_an_unknown_name_comes_back_as_a_note() -> None:
    """LINK-16."""
    networks = linked("lab", "eu", "plant")
    lab = networks[0]
    ada = networks[0].peers["ada"]
    [sent] = lab.send("ada", "cora@plant", "hello", expires_ms=4 * 24 * 3_600_000).ids
    rounds(networks, 12)
    assert texts(ada)[0] == "cora@plant cannot be reached: plant has no member of that name"
    assert inbox(ada)[0].re == sent
    assert homes.count_open_pages(ada, "cora@plant") == 1, "a note proves nothing"
    assert [one.more["why"] for one in list_pending_messages(ada) if one.id == sent] == [
        "to-eu@plant says that cora@plant cannot be reached"
    ]
    rounds(networks, 6)
    assert homes.get_message(ada, sent).state == "expired"
    assert cancel_message(ada.home, sent, lab.clock.wall_ms()).was == "expired"
    rounds(networks, 40)
    assert len(texts(ada)) == 1, "once, however often it was tried"
    assert homes.count_open_pages(ada, "cora@plant") == 0, "the term ends everything"


def test_no_more_of_one_author_is_handed_on_than_a_day_allows(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """LINK-17."""
    monkeypatch.setattr("soma_protocol.limits.handed_daily_max", 2)
    lab, region = linked("lab", "eu")
    for number in range(5):
        lab.send("ada", "core@eu", f"{number}")
    lab.clock.advance(3_600_000)
    for _ in range(3):
        for network in (lab, region):
            for name in sorted(network.peers):
                network.tick(name)
    assert texts(region.peers["core"]) == ["0", "1"]
    rounds([lab, region], 60)
    assert texts(region.peers["core"]) == list("01234")


def letter(lab: Network, to: str) -> Relay:
    """A message of ada's as she gave it to a member who carries."""
    lab.send("ada", to, "pay the bill")
    page = canonical.decode(homes.list_pages(lab.peers["ada"], "to-eu@lab")[-1].data)
    body = load_stored_item(canonical.encode(page["items"][0]), understood=True).body
    assert isinstance(body, Relay)
    return body


def test_only_its_author_or_who_carries_can_bring_a_message() -> None:
    """LINK-13: else any member could hold back, and bring later, what others wrote."""
    lab, region = linked("lab", "eu")
    body = letter(lab, "core@eu")
    region.send("ada", "core", body)
    region.send("ada", "to-lab", body)
    region.run_rounds(2)
    assert texts(region.peers["core"]) == []
    assert "LINK-13" in region.quarantine_rules("core")
    assert "LINK-13" in region.quarantine_rules("to-lab")
    lab.send("core", "to-eu", body)
    rounds([lab], 1)
    assert "LINK-13" in lab.quarantine_rules("to-eu")


def test_a_new_key_of_somebody_abroad_counts_once_its_stewards_signed_it() -> None:
    """LINK-14."""
    lab, region = linked("lab", "eu")
    ada = lab.peers["ada"]
    lab.send("ada", "core@eu", "hello")
    rounds([lab, region], 7)
    region.rekey("core")
    region.run_rounds(1)
    lab.send("ada", "core@eu", "and again")
    rounds([lab, region], 8)
    assert texts(region.peers["core"]) == ["hello", "and again"]
    assert homes.count_open_pages(ada, "core@eu") == 0
    region.send("core", "ada@lab", "it is me")
    rounds([lab, region], 4)
    assert "LINK-14" not in lab.quarantine_rules("ada")
    assert texts(ada) == ["it is me"]


@pytest.mark.parametrize("author", ["ada", "to-eu"])
@pytest.mark.parametrize("reader", ["core@eu", "to-lab@eu"])
def test_who_carries_can_write_and_be_written_to(author: str, reader: str) -> None:
    lab, region = linked("lab", "eu")
    lab.send(author, reader, "hello")
    rounds([lab, region], 8)
    core = region.peers[reader.partition("@")[0]]
    assert texts(core) == ["hello"]
    assert homes.count_open_pages(lab.peers[author], reader) == 0
    send_reply(core, inbox(core)[0].id, "and to you")
    rounds([lab, region], 8)
    assert texts(lab.peers[author]) == ["and to you"]
    assert homes.count_open_pages(core, f"{author}@lab") == 0


def test_who_waits_hears_when_it_was_processed_abroad() -> None:
    lab, region = linked("lab", "eu")
    sent = lab.send("ada", "core@eu", "hello")

    def pause(_seconds: float) -> None:
        rounds([lab, region], 1)

    wait_for_stage(lab.peers["ada"], sent.ids, "processed", 4 * 24 * 3_600.0, pause)
    assert texts(region.peers["core"]) == ["hello"]


def test_a_charter_can_keep_messages_at_home() -> None:
    lab, region = linked("lab", "eu")
    lab.sign_charter(Rule(effect="carry", kind="note", verdict="forbidden"))
    lab.run_rounds(1)
    with pytest.raises(HumanNeededError, match="carry"):
        lab.send("ada", "core@eu", "hello")
    lab.send("ada", "core", "hello")
    rounds([lab, region], 2)
    assert texts(lab.peers["core"]) == ["hello"]


@pytest.mark.parametrize("page", [{}, {"signed": []}, {"signed": {"type": "soma/receipt/1"}}])
def test_a_message_from_abroad_that_is_none_stops_nobody(page: dict[str, Any]) -> None:
    """LINK-13."""
    lab, region = linked("lab", "eu")
    for to in ("core", "to-eu"):
        lab.send("ada", to, Relay(page=page))
    lab.send("ada", "core@eu", "x" * 47_000)
    with pytest.raises(UsageError, match="may go to another cluster"):
        lab.send("ada", "core@eu", "x" * 49_000)
    rounds([lab, region], 4)
    assert len(texts(region.peers["core"])[0]) == 47_000
    assert lab.quarantine_rules("core")


def test_a_bridge_on_the_way_tries_the_next_member_too() -> None:
    """LINK-15: whichever of two withholds it, the second try gets past."""
    lab, region, plant = networks = linked("lab", "eu", "plant")
    join(region, plant, "second-")
    rounds(networks, 1)
    for number in range(6):
        lab.send("ada", "core@plant", f"{number}")
    rounds([lab, region], 4)  # in which ada tries once more
    for name in ("second-eu", "core"):
        plant.tick(name)
    assert sorted(texts(plant.peers["core"])) == list("012345")
