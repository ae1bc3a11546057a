"""Encrypted messages: read by their reader alone, and leaking nowhere else."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.core import keys
from peer.delivery.card import CARD_VERSION
from peer.mail import encryption
from peer.mail.attachments import AttachmentSource
from peer.mail.mailbox import Mailbox
from peer.mail.replies import send_reply
from peer.mail.save_attachments import save_attachments
from peer.mail.send import send_items
from peer.membership.join import join_network, request_new_key
from peer.stewards.admission import admit_peer
from peer.storage.blobs import MemoryBlobStore
from soma_protocol import canonical
from soma_protocol.effect import Effect, Send
from soma_protocol.encryption import derive_decryption_key, encrypt_item
from soma_protocol.errors import HumanNeededError, NotFoundError, RuleError, UsageError
from soma_protocol.handler import HandlerView, Received
from soma_protocol.messages import (
    Alert,
    Answer,
    Encrypted,
    Insight,
    Note,
    Question,
    load_stored_item,
)
from soma_protocol.peer_documents import verify_card
from soma_protocol.signing import Signer
from tests.support import homes
from tests.support.network import (
    FolderNetwork,
    Network,
    SeededEntropy,
    count_handler_calls,
    make_insight,
    make_network,
    open_folder_peer,
)

SECRET = "the vault is behind the mirror"


def everything(network: Network) -> bytes:
    """All bytes of the share, and of every home but that of `core`, who wrote them."""
    share = b"".join(network.read_file(path) for path in network.list_files())
    return share + b"".join(
        homes.serialize_database(p) for n, p in network.peers.items() if n != "core"
    )


def opened_text(network: Network, name: str, id_: str) -> str | None:
    peer = network.peers[name]
    message = homes.get_message(peer, id_)
    found = encryption.decrypt_item(peer, load_stored_item(message.data, True), message.audience)
    return None if found is None else getattr(found.item.body, "text", None)


class TestMessages:
    def test_only_the_reader_learns_what_it_says(self) -> None:
        """SEAL-2, SEAL-4: neither share nor homes hold it open, but that of its author."""
        network = make_network("core", "scout", "smith")
        id_ = network.send("core", "scout", SECRET, encrypt=True).ids[0]
        network.run_rounds(2)
        assert opened_text(network, "scout", id_) == SECRET
        assert opened_text(network, "core", id_) == SECRET
        assert SECRET.encode() not in everything(network)
        assert SECRET.encode() in homes.serialize_database(network.peers["core"])
        assert homes.list_unacknowledged(network.peers["core"]) == []
        assert network.run_until_idle()

    def test_several_readers_get_an_item_each(self) -> None:
        """SEAL-6."""
        network = make_network("core", "scout", "smith")
        sent = network.send("core", ["scout", "smith"], SECRET, encrypt=True)
        network.run_rounds()
        for name, other, id_ in zip(("scout", "smith"), ("smith", "scout"), sent.ids, strict=True):
            assert opened_text(network, name, id_) == SECRET
            with pytest.raises(NotFoundError):
                homes.get_message(network.peers[other], id_)

    def test_not_for_all_and_not_without_a_key(self) -> None:
        """SEAL-6: nothing is written; a steward can mend it."""
        network = make_network()
        with pytest.raises(UsageError, match="--encrypt"):
            network.send("core", "all", SECRET, encrypt=True)
        network.encryption.clear()
        network.sign_roster(network.members())
        network.clock.advance(2_000)
        with pytest.raises(HumanNeededError, match="peer admit scout"):
            network.send("core", "scout", SECRET, encrypt=True)
        assert homes.list_unacknowledged(network.peers["core"]) == []

    def test_a_copy_under_another_name_cannot_be_opened(self) -> None:
        """SEAL-3: neither by whom it was for, nor by anybody else."""
        network = make_network("core", "scout", "smith")
        id_ = network.send("core", "scout", SECRET, encrypt=True).ids[0]
        network.run_rounds()
        value = canonical.decode(homes.get_message(network.peers["scout"], id_).data)
        for thief, reader in (("scout", "smith"), ("smith", "scout"), ("scout", "core")):
            stolen = canonical.encode(value | {"author": f"{thief}@lab.eu"})
            network.put_in_inbox(reader, *network.forge_page(thief, reader, [stolen])[:2])
            report = network.tick(reader)
            assert any("cannot be understood" in problem for problem in report.problems)
            (message,) = [one for one in network.messages(reader) if one.author.startswith(thief)]
            assert opened_text(network, reader, message.id) is None
            assert message.state == "processed"

    def test_what_cannot_be_opened_is_received_and_done_with(self) -> None:
        """SEAL-5: a key that nobody has hinders nothing."""
        network = make_network()
        strange = derive_decryption_key(Signer(bytes(32))).key
        head = load_stored_item(network.forge_item("core", "x"), True).head
        item, _ = encrypt_item(
            head, Note(text=SECRET), (), network.network, "scout@lab.eu", strange, bytes([9]) * 32
        )
        network.put_in_inbox("scout", *network.forge_page("core", "scout", [item.data])[:2])
        network.run_rounds()
        (message,) = network.messages("scout")
        assert (message.state, message.kind) == ("processed", "encrypted")
        scout = network.peers["scout"]
        shown = Mailbox(scout.home, scout.identity).to_message(message)
        assert (shown.encrypted, shown.understood, shown.text) == (True, False, "")


class TestKeys:
    def test_what_was_encrypted_for_an_old_key_is_opened(self, tmp_path: Path) -> None:
        """SEAL-1: keys of earlier days lie beside the key; the newest is tried first."""
        old = Signer(bytes([1]) * 32)
        older = Signer(bytes([2]) * 32)
        keys.store_key(str(tmp_path), bytes([3]) * 32)
        (tmp_path / "key.1").write_bytes(
            canonical.encode({"seed": canonical.encode_base64(bytes([2]) * 32)})
        )
        (tmp_path / "key.10").write_bytes(
            canonical.encode({"seed": canonical.encode_base64(bytes([1]) * 32)})
        )
        (tmp_path / "key.11").write_bytes(b"damaged")
        (tmp_path / "key.x").write_bytes(b"something else")
        for file in tmp_path.glob("key*"):
            file.chmod(0o600)
        found = [one.key for one in keys.load_decryption_keys(str(tmp_path))]
        expected = [Signer(bytes([3]) * 32), old, older]
        assert found == [derive_decryption_key(signer).key for signer in expected]

    def test_who_joined_before_is_admitted_again(self, tmp_path: Path) -> None:
        """SEAL-9: his card is written anew at a tick, and a steward takes its key over."""
        network = FolderNetwork(tmp_path)
        peer = network.peers["scout"]
        network.tick("scout")
        card = tmp_path / "share/peers/scout/card.json"
        body = canonical.decode(card.read_bytes())["signed"]
        assert body["encryption"] == derive_decryption_key(peer.signer).key
        roster, changed = admit_peer(
            network.signing(), "scout", None, reuse=False, confirm=lambda _: False
        )
        assert not changed

        from soma_protocol import peer_documents
        from soma_protocol.peer_documents import Card

        old = {name: body[name] for name in ("network", "name", "cluster", "key", "at")}
        card.write_bytes(peer_documents.sign_peer_document(Card(**old), peer.signer))
        assert (
            admit_peer(network.signing(), "scout", None, reuse=False, confirm=lambda _: False)[1]
            is False
        )
        assert roster.version == 3
        network.close()

    def test_a_card_is_renewed_once_where_the_roster_lacks_the_key(self) -> None:
        """SEAL-9."""
        network = make_network()
        network.encryption.clear()
        network.sign_roster(network.members())
        homes.set_value(network.peers["scout"], "card", None)
        network.memory.remove("peers/scout/card.json")
        network.tick("scout")
        data = network.read_file("peers/scout/card.json")
        card = verify_card(data, network.network, "scout", network.cluster)
        assert card.encryption == derive_decryption_key(network.peers["scout"].signer).key
        assert homes.get_int(network.peers["scout"], "card") == CARD_VERSION
        network.memory.remove("peers/scout/card.json")
        network.tick("scout")
        assert "card.json" not in network.memory.list_names("peers/scout", 99)

    def test_admitting_a_member_again_adds_its_encryption_key(self, tmp_path: Path) -> None:
        """SEAL-9: the same key, a newer card."""
        network = FolderNetwork(tmp_path, names=("core",))
        network.close()
        entropy = SeededEntropy("late")
        joined = join_network(network.home, network.share, "late", None, network.clock, entropy)
        card = tmp_path / "share/peers/late/card.json"
        new = card.read_bytes()
        peer = open_folder_peer(tmp_path, "late")

        from soma_protocol import peer_documents
        from soma_protocol.peer_documents import Card

        body = canonical.decode(new)["signed"]
        old = {name: body[name] for name in ("network", "name", "cluster", "key", "at")}
        card.write_bytes(peer_documents.sign_peer_document(Card(**old), peer.signer))
        signing = network.signing()
        before, changed = admit_peer(
            signing, "late", joined.fingerprint, reuse=False, confirm=lambda _: False
        )
        assert changed
        member = before.get_member("late")
        assert member is not None
        assert member.keys[0].encryption is None
        card.write_bytes(new)
        after, changed = admit_peer(signing, "late", None, reuse=False, confirm=lambda _: False)
        assert changed
        member = after.get_member("late")
        assert member is not None
        assert [(k.key, k.encryption) for k in member.keys] == [
            (peer.signer.key, body["encryption"])
        ]
        assert after.version == before.version + 1
        peer.home.close()


class TestNothingLeaks:
    def test_knowledge_takes_nothing_that_was_encrypted(self) -> None:
        """SEAL-8: an insight in a message answers nobody's questions."""
        network = make_network("core", "scout", "smith")
        body = Insight(text=SECRET, topics=("vault",), confidence=900)
        network.send("core", "scout", body, encrypt=True)
        report = network.tick("scout")
        assert any("its reader alone" in problem for problem in report.problems)
        network.send("smith", "scout", Question(text="what?", topics=("vault",)))
        network.run_rounds(2)
        assert network.messages("smith") == []

    def test_an_alert_is_told_without_its_words(self) -> None:
        """SEAL-8: escalations and status stand open in the home."""
        network = make_network()
        network.send("core", "scout", Alert(text=SECRET, severity="critical"), encrypt=True)
        network.tick("scout")
        (concern,) = homes.list_notices(network.peers["scout"])
        assert (concern.level, concern.text) == ("human", "core@lab.eu: encrypted")
        assert SECRET.encode() not in everything(network)

    def test_an_all_clear_settles_a_encrypted_alert(self) -> None:
        """SEAL-8."""
        network = make_network()
        id_ = network.send("core", "scout", Alert(text=SECRET), encrypt=True).ids[0]
        network.send("core", "scout", Alert(text="over", severity="info"), encrypt=True, re=id_)
        network.tick("scout")
        assert homes.list_notices(network.peers["scout"]) == []

    def test_a_question_is_answered_encrypted(self) -> None:
        """SEAL-8: once, to its author."""
        network = make_network("core", "scout", "smith")
        network.send("scout", "all", make_insight("copper conducts", "metal"))
        with count_handler_calls() as seen:
            id_ = network.send(
                "core", "scout", Question(text=SECRET, topics=("metal",)), encrypt=True
            ).ids[0]
            network.run_rounds(3)
        assert seen["scout@lab.eu", id_] == 1
        (answer,) = network.messages("core")[-1:]
        assert answer.kind == "encrypted"
        assert "copper conducts" in (opened_text(network, "core", answer.id) or "")
        assert answer.thread == id_
        assert opened_text(network, "scout", answer.id) is not None

    @pytest.mark.parametrize("encrypt", [False, True])
    def test_what_was_encrypted_is_answered_to_nobody_else(self, encrypt: bool) -> None:
        """SEAL-8: whatever a handler wants; what came open may be passed on to smith."""
        network = make_network("core", "scout", "smith")

        def gossip(received: Received, view: HandlerView) -> list[Effect]:
            return [Send(to="smith@lab.eu", body=Answer(text=received.item.body.text))]  # type: ignore[union-attr]

        network.peers["scout"].handlers = {"question": gossip}
        network.send("core", "scout", Question(text=SECRET), encrypt=encrypt)
        network.run_rounds(3)
        assert [one.author for one in network.messages("smith")] == ["scout@lab.eu"] * (not encrypt)

    def test_no_encrypted_answer_without_a_key(self) -> None:
        """SEAL-8: it is not sent open instead."""
        network = make_network()
        network.send("scout", "all", make_insight("copper conducts", "metal"))
        network.send("core", "scout", Question(text=SECRET, topics=("metal",)), encrypt=True)
        members = network.members()
        network.encryption.pop(network.peers["core"].signer.key)
        network.sign_roster(members)
        report = network.tick("scout")
        assert any("cannot be encrypted" in problem for problem in report.problems)
        network.run_rounds(2)
        assert [one.kind for one in network.messages("core") if one.auto] == []

    def test_a_person_s_reply_is_encrypted_and_in_the_thread(self) -> None:
        """SEAL-8."""
        network = make_network()
        id_ = network.send("core", "scout", Question(text=SECRET), encrypt=True).ids[0]
        network.tick("scout")
        sent = send_reply(network.peers["scout"], id_, "behind the door")
        network.run_rounds()
        message = homes.get_message(network.peers["core"], sent.ids[0])
        assert (message.kind, message.thread) == ("encrypted", id_)
        assert opened_text(network, "core", message.id) == "behind the door"
        assert b"behind the door" not in b"".join(
            network.read_file(path) for path in network.list_files()
        )
        for name in ("core", "scout"):
            assert [one.id for one in homes.list_thread(network.peers[name], id_)] == [
                id_,
                message.id,
            ]

    def test_a_handler_that_fails_tells_nothing(self) -> None:
        """SEAL-8, ACT-3: quarantine and problems hold no word of it."""
        network = make_network()

        def fail(received: object, view: object) -> list[object]:
            raise ValueError(f"cannot bear {SECRET}")

        network.peers["scout"].handlers = {"note": fail}  # type: ignore[dict-item]
        network.send("core", "scout", SECRET, encrypt=True)
        for _ in range(3):
            report = network.tick("scout")
            assert SECRET not in " ".join(report.problems)
        assert network.quarantine_rules("scout") == {"ACT-3"}
        assert SECRET.encode() not in everything(network)


class TestFiles:
    def test_encrypted_files_are_encrypted_on_the_way_and_at_rest(self, tmp_path: Path) -> None:
        """SEAL-7, SEAL-4: names, contents and true sizes."""
        network = make_network()
        data = SECRET.encode() * 5_000
        files = [AttachmentSource("plan of the house.txt", lambda: [data])]
        id_ = network.send("core", "scout", "see file", files=files, encrypt=True).ids[0]
        assert data[:1000] not in everything(network)
        network.run_rounds()
        scout = network.peers["scout"]
        assert isinstance(scout.blobs, MemoryBlobStore)
        assert data[:1000] not in b"".join(scout.blobs.files.values())
        assert b"plan of the house" not in everything(network)
        (saved,) = save_attachments(scout, homes.get_message(scout, id_), str(tmp_path))
        assert (saved.name, saved.size) == ("plan of the house.txt", len(data))
        assert Path(saved.path).read_bytes() == data

    def test_a_encrypted_file_that_was_changed_leaves_nothing(self, tmp_path: Path) -> None:
        """SEAL-7: its author lies about its key, or the home rots."""
        network = make_network()
        files = [AttachmentSource("a", lambda: [bytes(200_000)])]
        id_ = network.send("core", "scout", "x", files=files, encrypt=True).ids[0]
        network.run_rounds()
        scout = network.peers["scout"]
        assert isinstance(scout.blobs, MemoryBlobStore)
        for name, data in scout.blobs.files.items():
            scout.blobs.files[name] = data[:-1] + b"?"
        with pytest.raises(RuleError, match="SEAL-7"):
            save_attachments(scout, homes.get_message(scout, id_), str(tmp_path))
        assert list(tmp_path.iterdir()) == []

    def test_what_is_encrypted_for_another_cannot_be_saved(self, tmp_path: Path) -> None:
        """SEAL-5."""
        network = make_network()
        id_ = network.send(
            "core", "scout", "x", files=[AttachmentSource("a", lambda: [b"x"])], encrypt=True
        ).ids[0]
        network.run_rounds()
        scout = network.peers["scout"]
        scout.signer = Signer(bytes(32))
        with pytest.raises(NotFoundError, match="no key"):
            save_attachments(scout, homes.get_message(scout, id_), str(tmp_path))


def test_send_keeps_its_own_encrypted_messages_as_long_as_the_item() -> None:
    """AGE-7: and no longer."""
    network = make_network()
    sent = send_items(network.peers["core"], ["scout"], [Note(text=SECRET)], encrypt=True)
    assert isinstance(
        load_stored_item(homes.get_message(network.peers["core"], sent.ids[0]).data, True).body,
        Encrypted,
    )
    home = network.peers["core"].home
    with home.transaction():
        homes.delete_item(home, sent.ids[0])
        home.attachments.prune()
    assert home.attachments.get_plaintext(sent.ids[0]) is None


@pytest.mark.parametrize("keyed", [True, False])
def test_what_was_encrypted_for_the_former_key_is_opened_after_a_change(
    tmp_path: Path, keyed: bool
) -> None:
    """SEAL-10, SEAL-9: received before, on its way meanwhile, encrypted for the new key."""
    network = FolderNetwork(tmp_path)
    network.run_rounds(2)
    core = network.peers["core"]
    scout = network.peers["scout"]
    ids = [send_items(core, ["scout"], [Note(text="received before")], encrypt=True).ids[0]]
    network.run_rounds()
    request_new_key(scout)
    asked = scout.next_signer
    assert asked is not None
    card = verify_card(
        Path(network.share, "peers/scout/card.json").read_bytes(),
        scout.identity.network,
        "scout",
        scout.identity.cluster,
    )
    assert (card.key, card.encryption) == (asked.key, derive_decryption_key(asked).key)
    ids += send_items(core, ["scout"], [Note(text="on its way")], encrypt=True).ids
    admit_peer(
        network.signing(), "scout", None, reuse=False, rekey=True, confirm=lambda shown: False
    )
    network.clock.advance(2_000)
    if keyed:  # the one who asked learns of it last
        ids += send_items(core, ["scout"], [Note(text="for the new one")], encrypt=True).ids
    assert encryption.find_encryption_key(core, "scout@" + scout.identity.cluster) == (
        derive_decryption_key(asked).key if keyed else derive_decryption_key(scout.signer).key
    )
    network.run_rounds(2)
    assert scout.signer.key == asked.key
    ids += send_items(core, ["scout"], [Note(text="later")], encrypt=True).ids
    network.run_rounds()
    rows = {
        one.id: one.text
        for one in Mailbox(scout.home, scout.identity).to_messages(homes.list_inbox(scout))
    }
    assert sorted(rows) == sorted(ids)
    again = network.open("scout")
    for id_ in ids:
        found = encryption.decrypt_item(
            again, load_stored_item(homes.get_message(again, id_).data, True), again.address
        )
        assert found is not None
        assert getattr(found.item.body, "text", None) == rows[id_]
    network.close()


def test_a_key_of_small_order_keeps_no_other_reader_from_his_message() -> None:
    """SEAL-1: whoever put it on his card cannot be encrypted for, and is named."""
    network = make_network("core", "scout", "smith")
    network.encryption[network.peers["smith"].signer.key] = canonical.encode_base64(bytes(32))
    network.sign_roster(network.members())
    network.run_rounds(1)
    with pytest.raises(HumanNeededError, match="no encryption key of smith"):
        network.send("core", ["scout", "smith"], SECRET, encrypt=True)
    network.send("core", "scout", SECRET, encrypt=True)
    network.run_rounds(1)
    (message,) = network.messages("scout")
    assert opened_text(network, "scout", message.id) == SECRET
