"""Tests that encrypted messages are readable only by their recipient and leak nowhere else."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.core import keys
from peer.core.decryption import decrypt_for_peer
from peer.mail import encryption
from peer.mail.attachments import AttachmentSource
from peer.mail.mailbox import Mailbox
from peer.mail.replies import send_reply
from peer.mail.save_attachments import save_attachments
from peer.mail.send import send_items
from peer.membership.join import join_network, request_new_key
from peer.stewards.admission import admit_peer
from peer.storage.mail.blobs import MemoryBlobStore
from soma_protocol import canonical, peer_documents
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
from soma_protocol.peer_documents import Card, verify_card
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


def dump_exposed_bytes(network: Network) -> bytes:
    """Return all bytes in the shared folder and in every home except the author's (`core`)."""
    share = b"".join(network.read_file(path) for path in network.list_files())
    return share + b"".join(
        homes.serialize_database(peer) for name, peer in network.peers.items() if name != "core"
    )


def decrypt_text(network: Network, name: str, item_id: str) -> str | None:
    peer = network.peers[name]
    message = homes.get_message(peer, item_id)
    decrypted = decrypt_for_peer(peer, load_stored_item(message.data, True), message.audience)
    return None if decrypted is None else getattr(decrypted.item.body, "text", None)


class TestMessages:
    def test_plaintext_of_encrypted_message_is_stored_only_in_its_authors_home(self) -> None:
        """SEAL-2, SEAL-4."""
        network = make_network("core", "scout", "smith")
        item_id = network.send("core", "scout", SECRET, encrypt=True).ids[0]
        network.run_rounds(2)
        assert decrypt_text(network, "scout", item_id) == SECRET
        assert decrypt_text(network, "core", item_id) == SECRET
        assert SECRET.encode() not in dump_exposed_bytes(network)
        assert SECRET.encode() in homes.serialize_database(network.peers["core"])
        assert homes.list_unacknowledged(network.peers["core"]) == []
        assert network.run_until_idle()

    def test_encrypted_message_to_several_recipients_creates_one_item_each(self) -> None:
        """SEAL-6."""
        network = make_network("core", "scout", "smith")
        sent = network.send("core", ["scout", "smith"], SECRET, encrypt=True)
        network.run_rounds()
        for name, other, item_id in zip(
            ("scout", "smith"), ("smith", "scout"), sent.ids, strict=True
        ):
            assert decrypt_text(network, name, item_id) == SECRET
            with pytest.raises(NotFoundError):
                homes.get_message(network.peers[other], item_id)

    def test_encrypted_send_fails_for_broadcast_or_recipient_without_key(self) -> None:
        """SEAL-6."""
        network = make_network()
        with pytest.raises(UsageError, match="--encrypt"):
            network.send("core", "all", SECRET, encrypt=True)
        network.encryption.clear()
        network.sign_roster(network.members())
        network.clock.advance(2_000)
        with pytest.raises(HumanNeededError, match="peer member admit scout"):
            network.send("core", "scout", SECRET, encrypt=True)
        assert homes.list_unacknowledged(network.peers["core"]) == []

    def test_ciphertext_resent_under_another_author_cannot_be_decrypted(self) -> None:
        """SEAL-3."""
        network = make_network("core", "scout", "smith")
        item_id = network.send("core", "scout", SECRET, encrypt=True).ids[0]
        network.run_rounds()
        value = canonical.decode(homes.get_message(network.peers["scout"], item_id).data)
        for thief, recipient in (("scout", "smith"), ("smith", "scout"), ("scout", "core")):
            stolen = canonical.encode(value | {"author": f"{thief}@lab.eu"})
            network.put_in_inbox(recipient, *network.forge_page(thief, recipient, [stolen])[:2])
            report = network.tick(recipient)
            assert any("cannot be decrypted" in problem for problem in report.problems)
            (message,) = [
                message
                for message in network.messages(recipient)
                if message.author.startswith(thief)
            ]
            assert decrypt_text(network, recipient, message.id) is None
            assert message.state == "processed"

    def test_undecryptable_message_is_processed_and_shown_without_text(self) -> None:
        """SEAL-5."""
        network = make_network()
        unknown_key = derive_decryption_key(Signer(bytes(32))).key
        head = load_stored_item(network.forge_item("core", "x"), True).head
        item, _ = encrypt_item(
            head,
            Note(text=SECRET),
            (),
            network.network,
            "scout@lab.eu",
            unknown_key,
            bytes([9]) * 32,
        )
        network.put_in_inbox("scout", *network.forge_page("core", "scout", [item.data])[:2])
        network.run_rounds()
        (message,) = network.messages("scout")
        assert (message.state, message.kind) == ("processed", "encrypted")
        scout = network.peers["scout"]
        displayed = Mailbox(scout.home, scout.identity).to_message(message)
        assert (displayed.encrypted, displayed.understood, displayed.text) == (True, False, "")


class TestKeys:
    def test_decryption_keys_are_loaded_newest_first_and_damaged_files_are_skipped(
        self, tmp_path: Path
    ) -> None:
        """SEAL-1."""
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
        loaded = [key.key for key in keys.load_decryption_keys(str(tmp_path))]
        expected = [Signer(bytes([3]) * 32), old, older]
        assert loaded == [derive_decryption_key(signer).key for signer in expected]

    def test_readmitting_member_whose_key_is_already_listed_leaves_roster_unchanged(
        self, tmp_path: Path
    ) -> None:
        """SEAL-9."""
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

        old = {name: body[name] for name in ("network", "name", "cluster", "key", "at")}
        card.write_bytes(peer_documents.sign_peer_document(Card(**old), peer.signer))
        assert (
            admit_peer(network.signing(), "scout", None, reuse=False, confirm=lambda _: False)[1]
            is False
        )
        assert roster.version == 3
        network.close()

    def test_readmitting_a_member_adds_its_newly_published_encryption_key_to_the_roster(
        self, tmp_path: Path
    ) -> None:
        """SEAL-9."""
        network = FolderNetwork(tmp_path, names=("core",))
        network.close()
        entropy = SeededEntropy("late")
        joined = join_network(network.home, network.share, "late", None, network.clock, entropy)
        card = tmp_path / "share/peers/late/card.json"
        new = card.read_bytes()
        peer = open_folder_peer(tmp_path, "late")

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
        assert [(key.key, key.encryption) for key in member.keys] == [
            (peer.signer.key, body["encryption"])
        ]
        assert after.version == before.version + 1
        peer.home.close()


class TestNothingLeaks:
    def test_encrypted_insight_is_not_stored_or_used_to_answer_questions(self) -> None:
        """SEAL-8."""
        network = make_network("core", "scout", "smith")
        body = Insight(text=SECRET, topics=("vault",), confidence=900)
        network.send("core", "scout", body, encrypt=True)
        report = network.tick("scout")
        assert any("content of an encrypted message" in problem for problem in report.problems)
        network.send("smith", "scout", Question(text="what?", topics=("vault",)))
        network.run_rounds(2)
        assert network.messages("smith") == []

    def test_problem_for_encrypted_alert_omits_the_alert_text(self) -> None:
        """Problems are stored in plain text (SEAL-8)."""
        network = make_network()
        network.send("core", "scout", Alert(text=SECRET, severity="critical"), encrypt=True)
        network.tick("scout")
        (problem,) = homes.list_problems(network.peers["scout"])
        assert (problem.severity, problem.text) == ("critical", "core@lab.eu: encrypted alert")
        assert SECRET.encode() not in dump_exposed_bytes(network)

    def test_encrypted_all_clear_resolves_encrypted_alert(self) -> None:
        """SEAL-8."""
        network = make_network()
        item_id = network.send("core", "scout", Alert(text=SECRET), encrypt=True).ids[0]
        network.send("core", "scout", Alert(text="over", severity="info"), encrypt=True, re=item_id)
        network.tick("scout")
        assert homes.list_problems(network.peers["scout"]) == []

    def test_encrypted_question_gets_one_encrypted_automatic_answer(self) -> None:
        """SEAL-8."""
        network = make_network("core", "scout", "smith")
        network.send("scout", "all", make_insight("copper conducts", "metal"))
        with count_handler_calls() as seen:
            item_id = network.send(
                "core", "scout", Question(text="What conducts?"), encrypt=True
            ).ids[0]
            network.run_rounds(3)
        assert seen["scout@lab.eu", item_id] == 1
        (answer,) = network.messages("core")[-1:]
        assert answer.kind == "encrypted"
        assert "copper conducts" in (decrypt_text(network, "core", answer.id) or "")
        assert answer.thread == item_id
        assert decrypt_text(network, "scout", answer.id) is not None

    @pytest.mark.parametrize("encrypt", [False, True])
    def test_handler_cannot_forward_encrypted_content_to_a_third_peer(self, encrypt: bool) -> None:
        """SEAL-8."""
        network = make_network("core", "scout", "smith")

        def gossip(received: Received, view: HandlerView) -> list[Effect]:
            return [Send(to="smith@lab.eu", body=Answer(text=received.item.body.text))]  # type: ignore[union-attr]

        network.peers["scout"].handlers = {"question": gossip}
        network.send("core", "scout", Question(text=SECRET), encrypt=encrypt)
        network.run_rounds(3)
        assert [message.author for message in network.messages("smith")] == ["scout@lab.eu"] * (
            not encrypt
        )

    def test_automatic_answer_is_dropped_if_it_cannot_be_encrypted(self) -> None:
        """SEAL-8."""
        network = make_network()
        network.send("scout", "all", make_insight("copper conducts", "metal"))
        network.send("core", "scout", Question(text="What conducts?"), encrypt=True)
        members = network.members()
        network.encryption.pop(network.peers["core"].signer.key)
        network.sign_roster(members)
        report = network.tick("scout")
        assert any("peer member admit core" in problem for problem in report.problems)
        network.run_rounds(2)
        assert [message.kind for message in network.messages("core") if message.auto] == []

    def test_manual_reply_to_encrypted_message_is_encrypted_and_stays_in_thread(self) -> None:
        """SEAL-8."""
        network = make_network()
        item_id = network.send("core", "scout", Question(text=SECRET), encrypt=True).ids[0]
        network.tick("scout")
        sent = send_reply(network.peers["scout"], item_id, "behind the door")
        network.run_rounds()
        message = homes.get_message(network.peers["core"], sent.ids[0])
        assert (message.kind, message.thread) == ("encrypted", item_id)
        assert decrypt_text(network, "core", message.id) == "behind the door"
        assert b"behind the door" not in b"".join(
            network.read_file(path) for path in network.list_files()
        )
        for name in ("core", "scout"):
            assert [message.id for message in homes.list_thread(network.peers[name], item_id)] == [
                item_id,
                message.id,
            ]

    def test_handler_error_on_encrypted_item_does_not_leak_its_text(self) -> None:
        """SEAL-8, ACT-3."""
        network = make_network()

        def fail(received: object, view: object) -> list[object]:
            raise ValueError(f"cannot bear {SECRET}")

        network.peers["scout"].handlers = {"note": fail}  # type: ignore[dict-item]
        network.send("core", "scout", SECRET, encrypt=True)
        for _ in range(3):
            report = network.tick("scout")
            assert SECRET not in " ".join(report.problems)
        assert network.quarantine_rules("scout") == {"ACT-3"}
        assert SECRET.encode() not in dump_exposed_bytes(network)


class TestFiles:
    def test_encrypted_attachment_hides_name_and_content_in_transit_and_at_rest(
        self, tmp_path: Path
    ) -> None:
        """SEAL-7, SEAL-4."""
        network = make_network()
        data = SECRET.encode() * 5_000
        files = [AttachmentSource("plan of the house.txt", lambda: [data])]
        item_id = network.send("core", "scout", "see file", files=files, encrypt=True).ids[0]
        assert data[:1000] not in dump_exposed_bytes(network)
        network.run_rounds()
        scout = network.peers["scout"]
        assert isinstance(scout.blobs, MemoryBlobStore)
        assert data[:1000] not in b"".join(scout.blobs.files.values())
        assert b"plan of the house" not in dump_exposed_bytes(network)
        (saved,) = save_attachments(scout, homes.get_message(scout, item_id), str(tmp_path))
        assert (saved.name, saved.size) == ("plan of the house.txt", len(data))
        assert Path(saved.path).read_bytes() == data

    def test_saving_corrupted_encrypted_attachment_fails_and_leaves_no_file(
        self, tmp_path: Path
    ) -> None:
        """SEAL-7."""
        network = make_network()
        files = [AttachmentSource("a", lambda: [bytes(200_000)])]
        item_id = network.send("core", "scout", "x", files=files, encrypt=True).ids[0]
        network.run_rounds()
        scout = network.peers["scout"]
        assert isinstance(scout.blobs, MemoryBlobStore)
        for name, data in scout.blobs.files.items():
            scout.blobs.files[name] = data[:-1] + b"?"
        with pytest.raises(RuleError, match="SEAL-7"):
            save_attachments(scout, homes.get_message(scout, item_id), str(tmp_path))
        assert list(tmp_path.iterdir()) == []

    def test_saving_encrypted_attachment_without_matching_key_fails(self, tmp_path: Path) -> None:
        """SEAL-5."""
        network = make_network()
        item_id = network.send(
            "core", "scout", "x", files=[AttachmentSource("a", lambda: [b"x"])], encrypt=True
        ).ids[0]
        network.run_rounds()
        scout = network.peers["scout"]
        scout.signer = Signer(bytes(32))
        with pytest.raises(NotFoundError, match="decrypt"):
            save_attachments(scout, homes.get_message(scout, item_id), str(tmp_path))


def test_stored_plaintext_of_sent_message_is_deleted_with_its_item() -> None:
    """AGE-7."""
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


@pytest.mark.integration
@pytest.mark.parametrize("uses_new_key", [True, False])
def test_messages_encrypted_before_during_and_after_key_rotation_stay_readable(
    tmp_path: Path, uses_new_key: bool
) -> None:
    """SEAL-10, SEAL-9."""
    network = FolderNetwork(tmp_path)
    network.run_rounds(2)
    core = network.peers["core"]
    scout = network.peers["scout"]
    ids = [send_items(core, ["scout"], [Note(text="received before")], encrypt=True).ids[0]]
    network.run_rounds()
    request_new_key(scout)
    next_signer = scout.next_signer
    assert next_signer is not None
    card = verify_card(
        Path(network.share, "peers/scout/card.json").read_bytes(),
        scout.identity.network,
        "scout",
        scout.identity.cluster,
    )
    assert (card.key, card.encryption) == (next_signer.key, derive_decryption_key(next_signer).key)
    ids += send_items(core, ["scout"], [Note(text="on its way")], encrypt=True).ids
    admit_peer(
        network.signing(), "scout", None, reuse=False, rekey=True, confirm=lambda summary: False
    )
    network.clock.advance(2_000)
    if uses_new_key:  # The sender learns of the admitted key before scout does.
        ids += send_items(core, ["scout"], [Note(text="for the new one")], encrypt=True).ids
    assert encryption.find_encryption_key(core, "scout@" + scout.identity.cluster) == (
        derive_decryption_key(next_signer).key
        if uses_new_key
        else derive_decryption_key(scout.signer).key
    )
    network.run_rounds(2)
    assert scout.signer.key == next_signer.key
    ids += send_items(core, ["scout"], [Note(text="later")], encrypt=True).ids
    network.run_rounds()
    rows = {
        message.id: message.text
        for message in Mailbox(scout.home, scout.identity).to_messages(homes.list_inbox(scout))
    }
    assert sorted(rows) == sorted(ids)
    reopened = network.open("scout")
    for item_id in ids:
        decrypted = decrypt_for_peer(
            reopened,
            load_stored_item(homes.get_message(reopened, item_id).data, True),
            reopened.address,
        )
        assert decrypted is not None
        assert getattr(decrypted.item.body, "text", None) == rows[item_id]
    network.close()


def test_cryptographically_weak_encryption_key_blocks_only_messages_to_its_owner() -> None:
    """SEAL-1."""
    network = make_network("core", "scout", "smith")
    network.encryption[network.peers["smith"].signer.key] = canonical.encode_base64(bytes(32))
    network.sign_roster(network.members())
    network.run_rounds(1)
    with pytest.raises(HumanNeededError, match="peer member admit smith"):
        network.send("core", ["scout", "smith"], SECRET, encrypt=True)
    network.send("core", "scout", SECRET, encrypt=True)
    network.run_rounds(1)
    (message,) = network.messages("scout")
    assert decrypt_text(network, "scout", message.id) == SECRET
