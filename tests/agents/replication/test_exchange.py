"""A copy follows its agent through losses, kills and attacks, and only its owner can read it."""

from __future__ import annotations

import random
import shutil
from contextlib import closing, suppress
from pathlib import Path

import pytest

from peer import Peer
from peer.agents.replication import send, updates
from peer.agents.replication.channel import Channel
from peer.agents.replication.copies import delete_copy, find_copy, open_copy
from peer.agents.replication.rows import RowStore
from peer.agents.snapshots import transfer
from peer.home.encryption.file_keys import PeerKeys
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import Classifier
from soma_protocol import HOUR_MS
from soma_protocol.copies import Part, Update, plan_merge
from soma_protocol.errors import SomaError
from soma_protocol.file_encryption import read_key_id
from soma_protocol.governance.documents import OWNER_ROLE, SQUAD_ROLE_PREFIX
from soma_protocol.records import replace
from tests.support import homes
from tests.support.agent_machines import Machine, create_laptop
from tests.support.copies import Shop
from tests.support.network import send_note


def is_current(shop: Shop) -> bool:
    with closing(open_copy(shop.copy)) as home:
        return homes.read_copied_rows(home) == homes.read_copied_rows(shop.agent.home)


def has_problem(shop: Shop) -> bool:
    return "agent_copy" in [item.kind for item in Peer.from_local(shop.kay).action_items()]


@pytest.mark.costly
def test_copy_follows_its_agent_and_leaves_nothing_in_the_folder(shop: Shop) -> None:
    """COPY-6."""
    shop.ask("What does a kettle cost?")
    assert shop.list_parts()
    assert not is_current(shop)
    shop.tick()
    assert is_current(shop)
    assert not shop.list_parts()
    version = shop.copy.version
    shop.clock.advance(HOUR_MS)
    shop.tick()
    assert shop.copy.version == version, "an idle agent sends nothing"


@pytest.mark.costly
def test_updates_for_an_absent_machine_are_merged(shop: Shop) -> None:
    """COPY-6."""
    for number in range(12):
        shop.ask(f"Order {number}?")
    assert len(shop.list_parts()) < 12
    shop.tick(shop.kay)
    assert is_current(shop)


@pytest.mark.parametrize("size_bytes", [500, 5_000_000])
def test_merging_bounds_the_number_and_size_of_updates(size_bytes: int) -> None:
    pending: list[Update] = []
    for version in range(1, 5_000):
        count, level = plan_merge(pending)
        part = Part(sha256="", size=size_bytes if count else 10_000_000)
        pending[count:] = [Update(base=0, version=version, level=level, parts=(part,))]
        assert len(pending) <= 32
        assert sum(update.size_bytes for update in pending) <= 20_000_000 + size_bytes


def damage(shop: Shop, fault: str) -> None:
    part = shop.list_parts()[0]
    match fault:
        case "deleted part":
            part.unlink()
        case "altered part":
            part.write_bytes(part.read_bytes()[::-1])
        case "altered manifest":
            (shop.outgoing / "manifest").write_bytes(b"junk")
        case "deleted folder":
            shutil.rmtree(shop.outgoing.parent.parent)
        case "deleted copy":
            delete_copy(shop.kay, "clerk")
        case "damaged copy":
            for path in Path(shop.copy.folder).glob("*.db"):
                path.write_bytes(b"junk" * 1000)


@pytest.mark.costly
def test_copy_recovers_from_any_loss_or_damage(shop: Shop) -> None:
    """COPY-3, COPY-6."""
    faults = "deleted part,altered part,altered manifest,deleted folder,deleted copy,damaged copy"
    for fault in faults.split(","):
        shop.ask(fault)
        damage(shop, fault)
        shop.tick(shop.kay)
        assert has_problem(shop) == fault.startswith("altered"), fault
        shop.tick()
        assert is_current(shop), fault
        assert not has_problem(shop), fault
        assert not shop.list_parts(), fault


@pytest.mark.costly
def test_exchange_continues_after_a_kill_at_any_step(shop: Shop) -> None:
    """COPY-5."""

    def kill(*_: object, **__: object) -> None:
        raise KeyboardInterrupt

    steps = [(Channel, name) for name in ("publish_parts", "publish_manifest", "remove_part")]
    for owner, name in [*steps, (RowStore, "replace_state"), (RowStore, "prune")]:
        shop.ask(name)
        send_note(shop.agent, "server", name)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(owner, name, kill)
            for peer in (shop.agent, shop.kay, shop.agent):
                with suppress(KeyboardInterrupt):
                    shop.tick(peer)
        shop.tick()
        assert is_current(shop), name
        assert not shop.list_parts(), name


@pytest.mark.costly
def test_replayed_files_do_not_roll_a_copy_back(shop: Shop, tmp_path: Path) -> None:
    """COPY-4."""
    delete_copy(shop.kay, "clerk")
    shop.tick(shop.kay, shop.agent)
    shutil.copytree(shop.outgoing, tmp_path / "old")
    for has_new_epoch in (False, True):
        if has_new_epoch:
            shop.server("member", "repair", "--as", "clerk")
        shop.ask(f"Is this newer? {has_new_epoch}")
        shop.tick()
        assert bool(shop.copy.earlier_epochs) == has_new_epoch
        shutil.copytree(tmp_path / "old", shop.outgoing, dirs_exist_ok=True)
        shop.tick(shop.kay)
        assert is_current(shop)


@pytest.mark.costly
def test_update_signed_by_another_key_is_refused(shop: Shop) -> None:
    """COPY-3."""
    before = shop.copy
    forger = replace(shop.agent, signer=shop.host.signer)
    kay = get_authorization(shop.agent).find_member("kay")
    assert kay is not None
    channel = Channel(forger, kay, "clerk")
    forged = replace(before, version=99)
    parts = channel.publish_parts(
        updates.encode_update(shop.agent.home, forged, updates.Checkpoint())
    )
    channel.publish_manifest(before.epoch, 99, 1, [Update(base=0, version=99, parts=parts)])
    shop.tick(shop.kay)
    assert shop.copy == before
    assert has_problem(shop)


@pytest.mark.costly
def test_malformed_update_leaves_the_copy_as_it_was(shop: Shop) -> None:
    """COPY-5."""
    shop.ask("Hello?")
    shop.tick()
    payload = updates.encode_update(shop.agent.home, shop.copy, updates.Checkpoint())
    for broken in (payload[:-1], payload + b"\0\0\0\1x", payload[4:], b""):
        with pytest.raises(SomaError):
            updates.apply_update(shop.copy.folder, broken, is_complete=True)
        assert is_current(shop)


@pytest.mark.costly
@pytest.mark.parametrize("options", [(), ("--no-encryption",)])
def test_only_the_owners_machines_can_read_a_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, options: tuple[str, ...]
) -> None:
    """COPY-1, COPY-2."""
    with closing(Shop(create_laptop(tmp_path, monkeypatch, *options))) as shop:
        colleague = shop.laptop.invite("colleague")
        shop.tick(shop.host)
        shop.ask("What is the margin?")
        colleague("tick")
        assert [path.name for path in shop.outgoing.parent.parent.iterdir()] == ["kay"]
        with colleague.open("colleague") as other:
            assert find_copy(other, "clerk") is None
            for path in shop.outgoing.iterdir():
                assert PeerKeys(other).find_key(read_key_id(path.read_bytes())) is None
        shop.tick()
        assert is_current(shop)


@pytest.mark.costly
def test_machine_that_is_shared_with_another_user_gets_no_copy(shop: Shop) -> None:
    """COPY-1."""
    roster = get_authorization(shop.agent).roster
    assert roster is not None
    server = roster.get_member("server")
    assert server is not None
    role = f"{SQUAD_ROLE_PREFIX}colleague"
    colleague = replace(server, name="colleague", roles=(OWNER_ROLE, role))
    shared = replace(server, name="shared", roles=(*server.roles, role))
    members = sorted((*roster.members, colleague, shared), key=lambda member: member.name)
    policy = Classifier(shop.agent.home, shop.agent.address, replace(roster, members=(*members,)))
    assert [member.name for member in policy.list_copy_holders()] == ["kay"]


@pytest.mark.costly
def test_revoked_machine_is_offered_nothing_more(shop: Shop) -> None:
    """COPY-1."""
    shop.laptop.invite("spare", "--mine")
    shop.tick()
    offered = shop.outgoing.parent.parent / "spare/clerk"
    assert offered.exists()
    shop.laptop("member", "revoke", "spare")
    shop.tick()
    assert not offered.exists()


def read_notes(machine: Machine, name: str) -> bytes | None:
    with machine.open(name) as host:
        copy = find_copy(host, "clerk")
    return dict(transfer.read_files(copy.folder, copy.commit)).get("NOTES.md") if copy else None


@pytest.mark.integration
def test_files_are_sent_as_changes_and_reach_a_machine_that_joins_later(shop: Shop) -> None:
    """COPY-1."""
    notes = "".join(f"Order {number}\n" for number in random.Random(1).sample(range(10**9), 50_000))
    (shop.directory / "NOTES.md").write_text(notes)
    (shop.directory / ".env").write_text("SHOP_TOKEN=made-up-7Qm2Vx9Lk4\n")
    shop.clock.advance(send.RESCAN_INTERVAL_MS)
    shop.tick()
    assert list(shop.copy.omitted) == [".env"]
    (shop.directory / "NOTES.md").write_text(f"Kettles cost 14.\n{notes}")
    send.send_copies(shop.agent, rescan=True)
    assert 0 < sum(path.stat().st_size for path in shop.list_parts()) < 50_000
    shop.laptop("member", "revoke", "server")  # The laptop has not fetched that change yet.
    spare = shop.laptop.invite("spare", "--mine")
    assert read_notes(spare, "spare") == (shop.directory / "NOTES.md").read_bytes()
    shop.laptop("tick")
    assert len(list(Path(shop.laptop.share, "peers/kay/copies/spare/clerk").iterdir())) == 1


@pytest.mark.costly
def test_copy_has_an_attachment_until_its_message_is_handled(shop: Shop, tmp_path: Path) -> None:
    (tmp_path / "invoice.txt").write_text("14 euros")
    shop.server("send", "clerk", "Book this.", "--attach", str(tmp_path / "invoice.txt"))
    shop.tick()
    blobs = Path(shop.copy.folder, "blobs")
    assert len(list(blobs.iterdir())) == 1
    shop.server.take_turn("clerk")
    shop.tick()
    assert not list(blobs.iterdir())


@pytest.mark.costly
@pytest.mark.parametrize("has_copy", [True, False])
def test_third_machine_cannot_displace_the_agents_own_copy(shop: Shop, has_copy: bool) -> None:
    """COPY-4."""
    spare = shop.laptop.invite("spare", "--mine")
    shop.tick()
    forged = replace(shop.copy, version=10**9, machine_keys=())
    payload = updates.encode_update(shop.agent.home, forged, updates.Checkpoint())
    if not has_copy:
        delete_copy(shop.kay, "clerk")
    with spare.open("spare") as thief:
        kay = get_authorization(thief).find_member("kay")
        assert kay is not None
        channel = Channel(thief, kay, "clerk")
        update = Update(base=0, version=forged.version, parts=channel.publish_parts(payload))
        channel.publish_manifest(forged.epoch, forged.version, 1, [update])
    shop.tick(shop.kay)
    assert (shop.copy.version < forged.version) == has_copy
    shop.ask("Is this newer?")
    shop.tick()
    assert is_current(shop)
