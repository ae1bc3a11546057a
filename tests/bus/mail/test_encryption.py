"""Encryption keys, encrypted attachments, and the option that insists on encryption."""

from __future__ import annotations

from hashlib import sha256
from pathlib import Path

import pytest

from peer.bus.mail.attachments import AttachmentSource, join_attachments, store_attachments
from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.save_attachments import save_attachments
from peer.bus.mail.send import send_items
from peer.home import keys
from peer.home.storage.mail.blobs import MemoryBlobStore
from peer.membership.join import join_network, request_new_key
from peer.membership.stewards.admission import admit_peer
from peer.trust.governance.remote_members import find_encryption_key
from soma_protocol import canonical, peer_documents
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.file_encryption import derive_decryption_key
from soma_protocol.messages import (
    Note,
)
from soma_protocol.peer_documents import Card, verify_card
from soma_protocol.records import replace
from soma_protocol.signing import Signer
from tests.support import homes
from tests.support.network import (
    FolderNetwork,
    Network,
    SeededEntropy,
    make_network,
    open_folder_peer,
)

SECRET = "the vault is behind the mirror"


def dump_shared_folder(network: Network) -> bytes:
    """Return all bytes that the host of the shared folder sees."""
    return b"".join(network.memory.read(path, 1 << 20) for path in network.list_files())


@pytest.mark.parametrize(("encrypted", "to"), [(True, "all"), (False, "scout")])
def test_insisting_on_encryption_fails_for_a_broadcast_or_a_plain_network(
    encrypted: bool, to: str
) -> None:
    network = Network(("core", "scout"), encrypted=encrypted)
    network.run_rounds(2)
    with pytest.raises(UsageError):
        network.send("core", to, SECRET, encrypt=True)
    assert SECRET.encode() not in homes.serialize_database(network.peers["core"])
    network.send("core", to, "hello")
    network.run_rounds()
    scout = network.peers["scout"]
    [message] = Mailbox(scout.home, scout.identity).to_messages(network.messages("scout"))
    assert message.encrypted == encrypted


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
        loaded = [key.key for key in keys.load_decryption_keys(str(tmp_path)).values()]
        expected = [Signer(bytes([3]) * 32), old, older]
        assert loaded == [derive_decryption_key(signer).key for signer in expected]

    def test_readmitting_member_whose_key_is_already_listed_leaves_roster_unchanged(
        self, tmp_path: Path
    ) -> None:
        """SEAL-1."""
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
        """SEAL-1."""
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


class TestFiles:
    def test_files_share_a_key_only_if_author_scope_and_content_are_equal(self) -> None:
        """SEAL-4."""
        peers = make_network().peers

        def store(author: str, scope: str, content: bytes) -> str | None:
            return store_attachments(
                peers[author], [AttachmentSource("a", lambda: [content])], scope
            )[0].key

        key = store("core", "", b"x")
        assert store("core", "", b"x") == key
        assert len(peers["core"].blobs.list_sizes()) == 1
        assert key not in (
            store("scout", "", b"x"),
            store("core", "b", b"x"),
            store("core", "", b"y"),
        )

    def test_file_that_changes_after_its_key_was_derived_is_not_stored(self) -> None:
        """SEAL-4: the key would encrypt two contents."""
        core = make_network().peers["core"]
        versions = [b"old", b"new"]
        with pytest.raises(UsageError):
            store_attachments(core, [AttachmentSource("a", lambda: [versions.pop()])])
        assert core.blobs.list_sizes() == {}

    @pytest.mark.parametrize("key", [None, canonical.encode_base64(bytes(32))])
    def test_hash_of_a_stored_file_does_not_open_it(self, key: str | None) -> None:
        """SEAL-4: a member could otherwise make another peer's file the input of its own task."""
        core = make_network().peers["core"]
        [file] = store_attachments(core, [AttachmentSource("a", lambda: [b"x"])])
        with pytest.raises(RuleError):
            join_attachments(core, [replace(file, key=key)])

    @pytest.mark.parametrize("size", [0, 65_536, 65_537])
    def test_damaged_ciphertext_is_sent_again(self, tmp_path: Path, size: int) -> None:
        """ATT-1."""
        network = make_network()
        network.send("core", "scout", "x", files=[AttachmentSource("a", lambda: [bytes(size)])])
        [path] = network.list_files("peers/core/blobs")
        network.memory.write(path, network.read_file(path)[::-1])
        network.tick("scout")
        assert network.messages("scout") == []
        network.run_rounds(2)
        scout = network.peers["scout"]
        [message] = network.messages("scout")
        [saved] = save_attachments(scout, message, str(tmp_path))
        assert Path(saved.path).read_bytes() == bytes(size)
        [shown] = Mailbox(scout.home, scout.identity).to_message(message).attachments
        assert (shown["size"], shown.get("key")) == (size, None)

    def test_encrypted_attachment_hides_name_and_content(self, tmp_path: Path) -> None:
        """SEAL-7, SEAL-4."""
        network = make_network()
        data = SECRET.encode() * 5_000
        files = [AttachmentSource("plan of the house.txt", lambda: [data])]
        item_id = network.send("core", "scout", "see file", files=files).ids[0]
        assert data[:1000] not in dump_shared_folder(network)
        assert b"plan of the house" not in dump_shared_folder(network)
        assert sha256(data).hexdigest() not in "".join(network.list_files())
        network.run_rounds()
        scout = network.peers["scout"]
        assert isinstance(scout.blobs, MemoryBlobStore)
        assert data[:1000] not in b"".join(scout.blobs.files.values())
        assert b"plan of the house" not in dump_shared_folder(network)
        (saved,) = save_attachments(scout, homes.get_message(scout, item_id), str(tmp_path))
        assert (saved.name, saved.size) == ("plan of the house.txt", len(data))
        assert Path(saved.path).read_bytes() == data

    def test_saving_corrupted_encrypted_attachment_fails_and_leaves_no_file(
        self, tmp_path: Path
    ) -> None:
        """SEAL-7."""
        network = make_network()
        files = [AttachmentSource("a", lambda: [bytes(200_000)])]
        item_id = network.send("core", "scout", "x", files=files).ids[0]
        network.run_rounds()
        scout = network.peers["scout"]
        assert isinstance(scout.blobs, MemoryBlobStore)
        for name, data in scout.blobs.files.items():
            scout.blobs.files[name] = data[:-1] + b"?"
        with pytest.raises(RuleError, match="SEAL-7"):
            save_attachments(scout, homes.get_message(scout, item_id), str(tmp_path))
        assert list(tmp_path.iterdir()) == []


@pytest.mark.integration
@pytest.mark.parametrize("uses_new_key", [True, False])
def test_messages_encrypted_before_during_and_after_key_rotation_stay_readable(
    tmp_path: Path, uses_new_key: bool
) -> None:
    """SEAL-10, SEAL-1."""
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
    assert find_encryption_key(core, "scout@" + scout.identity.cluster) == (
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
    network.close()
