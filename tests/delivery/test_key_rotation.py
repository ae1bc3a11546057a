"""A new key for the same peer: nothing lost, nothing twice, no stream and no epoch of two keys."""

from __future__ import annotations

import os
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from peer.core import keys
from peer.core.context import open_peer
from peer.core.lock import try_acquire
from peer.mail import send
from peer.membership.export import export_peer, import_peer
from peer.membership.join import join_network, leave_network, request_new_key
from peer.membership.repair import repair_home
from peer.stewards.admission import admit_peer
from peer.stewards.delegation import revoke_key
from peer.storage.paths import read_identity, select_identity
from soma_protocol import canonical, peer_documents
from soma_protocol.errors import HomeError, HumanNeededError, ShareError, UsageError
from soma_protocol.governance.documents import KeyState, Roster
from soma_protocol.peer_documents import (
    KeySuccession,
    Receipt,
    StreamReceipt,
    find_predecessor_key,
    sign_succession,
    verify_card,
)
from soma_protocol.signing import Signer
from soma_registry import layout
from tests.support import homes
from tests.support.network import (
    CLUSTER,
    SIX_HOURS_MS,
    FolderNetwork,
    Network,
    SeededEntropy,
    deny_access,
    get_document_path,
    hide_path,
    make_insight,
    make_network,
    send_note,
    sign_halt,
)
from tests.support.peer_cli import PeerCli
from tests.support.peer_cli import make_network as typed


def never(shown: str) -> bool:
    return False


def keys_by_epoch(network: Network) -> dict[tuple[str, str], set[str]]:
    """(author, epoch) → the keys of every page, receipt and heartbeat of it on the share."""
    found: dict[tuple[str, str], set[str]] = {}
    for path in network.list_files("peers"):
        if path.endswith("card.json"):
            continue
        said = canonical.decode(network.read_file(path))["signed"]
        who = said.get("author") if said["type"] != "soma/receipt/1" else said["reader"]
        epoch = said.get("reader_epoch") or said["epoch"]
        found.setdefault((who, epoch), set()).add(said["key"])
    return found


# ------------------------------------------------------------------------------ asking


def test_asking_changes_nothing_but_the_card(tmp_path: Path) -> None:
    """REKEY-1: it goes on under its old key, and so does a new process of it."""
    network = FolderNetwork(tmp_path)
    network.run_rounds(2)
    core = network.peers["core"]
    old = core.signer.key
    epoch = homes.get_epoch(core)
    asked = request_new_key(core)
    assert not asked.already_requested
    assert request_new_key(core).fingerprint == asked.fingerprint
    assert request_new_key(core).already_requested
    assert [c.key for c in homes.list_notices(core)] == ["rekey"]
    for _ in range(2):
        send_note(core, "scout", "still the old key")
        network.run_rounds(2)
        core = network.open("core")
        assert (core.signer.key, homes.get_epoch(core)) == (old, epoch)
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: still the old key"] * 2
    network.close()


def test_a_change_of_key_from_asking_to_writing(tmp_path: Path) -> None:
    """REKEY-2, REKEY-4: in its next tick; the files follow, the old key stays, messages go on."""
    network = FolderNetwork(tmp_path)
    network.run_rounds(2)
    core = network.peers["core"]
    scout = network.peers["scout"]
    old = core.signer.key
    send_note(scout, "core", "to the old key")
    send_note(core, "scout", "from the old key")
    asked = request_new_key(core)
    roster, changed = admit_peer(network.signing(), "core", None, reuse=False, confirm=never)
    assert changed
    member = roster.get_member("core")
    assert member is not None
    assert member.get_key_state(old) == "retired"
    assert member.reused == 0
    network.run_rounds(3)
    assert core.fingerprint == asked.fingerprint
    folder = Path(network.folder("core"))
    assert read_identity(str(folder)).key == core.signer.key
    assert keys.load_key(str(folder)).key == core.signer.key
    assert keys.load_key(str(folder), "key.1").key == old
    assert not (folder / "key.next").exists()
    assert {f.stat().st_mode & 0o777 for f in folder.glob("key*")} == {0o600}
    core = network.open("core")
    send_note(core, "scout", "from the new key")
    network.run_rounds(2)
    assert homes.list_processed_texts(scout) == ["core: from the new key", "core: from the old key"]
    assert homes.list_processed_texts(core) == ["scout: to the old key"]
    for peer in (core, scout):
        assert [c.key for c in homes.list_notices(peer)] == []
        assert homes.list_quarantined(peer) == []
    network.close()


@pytest.mark.parametrize("times", [1, 3])
def test_again_and_again(tmp_path: Path, times: int) -> None:
    """REKEY-2, REKEY-4: every former key stays, the oldest first."""
    network = FolderNetwork(tmp_path)
    network.run_rounds(2)
    used = []
    for number in range(times):
        core = network.peers["core"]
        used.append(core.signer.key)
        request_new_key(core)
        admit_peer(network.signing(), "core", None, reuse=False, confirm=never)
        send_note(core, "scout", f"message {number}")
        network.run_rounds(2)
    folder = network.folder("core")
    assert [keys.load_key(folder, f"key.{n + 1}").key for n in range(times)] == used
    assert keys.find_key(folder, used[0]).key == used[0]
    assert len(homes.list_processed_texts(network.peers["scout"])) == times
    network.close()


def test_who_cannot_ask_now(tmp_path: Path) -> None:
    """REKEY-1: while a tick runs, and where the peer has left."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    core = network.peers["core"]
    with try_acquire(network.folder("core")), pytest.raises(HomeError, match="try again"):
        request_new_key(core)
    assert len(keys.list_key_files(network.folder("core"))) == 1
    leave_network(core)
    with pytest.raises(HumanNeededError):
        request_new_key(core)
    network.close()


def test_a_key_that_is_gone_is_told(tmp_path: Path) -> None:
    """REKEY-3: nothing is signed with another one."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    request_new_key(network.peers["core"])
    admit_peer(network.signing(), "core", None, reuse=False, confirm=never)
    network.run_rounds()
    folder = Path(network.folder("core"))
    (folder / "key").write_bytes((folder / "key.1").read_bytes())
    with pytest.raises(HomeError, match="restore it from a backup"):
        network.open("core")
    (folder / "key.1").chmod(0o644)
    with pytest.raises(HomeError, match="chmod 600"):
        network.open("core")
    assert len(keys.list_public_keys(str(folder))) == 1
    network.peers.clear()
    small = make_network()
    small.admit_next_key("core")
    small.tick("core")
    small.peers["core"].signer = small.peers["scout"].signer
    with pytest.raises(HomeError, match="is gone"):
        small.tick("core")


# ------------------------------------------------------------------------------ the change


def test_nothing_is_lost_or_doubled_and_no_epoch_is_of_two_keys() -> None:
    """REKEY-2, REKEY-3: messages both ways, queued, pushed, fetched, published; ids the same."""
    network = make_network("core", "scout", "smith")
    network.send("core", "all", make_insight("published before"))
    network.run_rounds()
    network.memory.gone = True
    network.send("core", "scout", "queued")
    network.memory.gone = False
    network.send("core", "scout", "pushed")
    sent = network.send("core", "smith", "to be fetched", deny_access("peers/smith/inbox*"))
    network.send("smith", "core", "to core")
    old = network.peers["core"].signer.key
    epoch = homes.get_epoch(network.peers["core"])
    network.admit_next_key("core")
    network.run_rounds(4)
    core = network.peers["core"]
    assert core.signer.key != old
    assert homes.get_epoch(core) != epoch
    assert homes.get_earlier_epochs(core) == (epoch,)
    texts = ["core: published before", "core: pushed", "core: queued"]
    assert network.processed("scout") == texts
    assert network.processed("smith") == ["core: published before", "core: to be fetched"]
    assert network.processed("core") == ["smith: to core"]
    assert [one.id for one in network.messages("smith")] == list(sent.ids)
    assert network.run_until_idle()
    assert all(len(of) == 1 for of in keys_by_epoch(network).values())
    for name in network.peers:
        assert network.notice_keys(name) == []
        assert network.quarantined(name) == [], "what the old key signed is seen old, and no fault"


def test_a_message_sent_between_admission_and_tick_goes_out_under_the_new_key() -> None:
    """REKEY-2, SEND-9: `send` changes the key itself.

    Where a tick runs, or the share is away, it keeps the message, and the next tick brings it.
    """
    network = make_network()
    network.admit_next_key("core")
    assert network.send("core", "scout", "one").state == "delivered"
    assert network.peers["core"].next_signer is None
    network.admit_next_key("core")
    network.peers["core"].last_polled_ms.clear()
    network.tick("scout")
    network.memory.gone = True
    assert network.send("core", "scout", "two").state == "queued"
    network.memory.gone = False
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("peer.core.lock.try_acquire", lambda folder: nullcontext(False))
        assert network.send("core", "scout", "three").state == "queued"
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one", "core: three", "core: two"]


def test_another_process_that_has_the_old_key_in_its_hands(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """REKEY-3: it asks in the transaction that takes the number, and signs with the new one."""
    network = FolderNetwork(tmp_path)
    network.run_rounds(2)
    core = network.peers["core"]
    request_new_key(core)
    late = open_peer(*select_identity(network.home, "peers", "core", None), clock=network.clock)
    old = late.signer.key
    look = send._scan_before_signing

    def changed_meanwhile(*arguments: Any) -> Any:
        seen = look(*arguments)  # the last thing before the transaction that takes the number
        admit_peer(network.signing(), "core", None, reuse=False, confirm=never)
        network.tick("core")
        return seen

    with monkeypatch.context() as patch:
        patch.setattr(send, "_look_around", changed_meanwhile)
        assert late.signer.key == old
        send_note(late, "scout", "at that moment")
    assert late.signer.key == core.signer.key != old
    late.home.close()
    network.run_rounds(3)
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: at that moment"]
    pages = homes.list_pages(core)
    assert {canonical.decode(one.data)["signed"]["key"] for one in pages} == {core.signer.key}
    network.close()


def test_a_feed_that_is_older_than_what_is_published_again() -> None:
    """REKEY-2: its head is of the old key, so it is not said under the new one."""
    network = make_network()
    network.send("core", "all", make_insight("long ago"))
    network.run_rounds(100, hours=24)
    assert network.read_heartbeat("core")["feed"]["seq"] == 1
    network.admit_next_key("core")
    network.run_rounds(3)
    assert "feed" not in network.read_heartbeat("core")
    assert network.record_round_writes() == []
    scout = network.peers["scout"]
    assert homes.list_feeds_ahead(scout) == []
    network.send("core", "all", make_insight("new"))
    network.run_rounds(2)
    assert network.processed("scout") == ["core: long ago", "core: new"]


def test_a_reader_that_has_not_seen_the_roster() -> None:
    """REKEY-2, PAGE-11: what it refuses it takes when the roster has come."""
    network = make_network()
    network.send("core", "scout", "before")
    roster = network.admit_next_key("core")
    network.send("core", "scout", "after")
    network.tick("core")
    network.clock.advance(SIX_HOURS_MS)
    network.tick("scout", hide_path(get_document_path(roster)))
    network.run_rounds(4)
    assert network.processed("scout") == ["core: after", "core: before"]
    assert network.neighbour_states("scout") == {"core": "alive"}


def test_a_halted_peer_changes_its_key_and_says_no_head_of_the_old_one() -> None:
    """REKEY-2, HALT-4: it beats under the new key, and sends nothing."""
    network = make_network()
    network.send("core", "all", make_insight("one"))
    network.run_rounds()
    sign_halt(network.signing, f"core@{CLUSTER}", "")
    network.admit_next_key("core")
    network.run_rounds(2)
    beat = network.read_heartbeat("core")
    assert beat["key"] == network.peers["core"].signer.key
    assert beat["halted"]
    assert "feed" not in beat
    network.resume_all()
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one"]


# ------------------------------------------------------------------------------ copies and faults


def test_a_backup_of_before_the_change_begins_after_it() -> None:
    """REKEY-2, EPOCH-4, EPOCH-6: it changes once more; what went on in the other life is told."""
    network = make_network()
    network.admit_next_key("core")
    backup = network.backup("core")
    peer = network.peers["core"]
    old = peer.signer
    new = peer.next_signer
    network.send("core", "scout", "of the life that is lost")
    network.run_rounds(2)
    lost = homes.get_epoch(network.peers["core"])
    network.restart("core", homes.copy_home(backup))
    restored = network.peers["core"]
    restored.signer = old
    restored.next_signer = new
    network.send("core", "scout", "of the next life")
    network.run_rounds(4)
    assert lost in network.read_heartbeat("core")["earlier_epochs"]
    assert network.processed("scout") == [
        "core: of the life that is lost",
        "core: of the next life",
    ]
    assert network.notice_keys("scout") == []


def test_a_receipt_under_a_retired_key_ends_no_duty() -> None:
    """RCPT-4: whoever finds the key of before could else have messages given up."""
    network = make_network()
    former = network.peers["scout"].signer
    network.rekey("scout")
    network.run_rounds(3)
    network.send("core", "scout", "never received")
    page = homes.list_pages(network.peers["core"], "scout@lab.eu")[-1]
    line = StreamReceipt(
        key=network.peers["core"].signer.key,
        epoch=page.epoch,
        audience=page.audience,
        received=page.seq,
        head=page.digest,
        processed=page.seq,
    )
    for signer, left in ((former, 1), (network.peers["scout"].signer, 0)):
        forged = Receipt(
            network=network.network,
            reader="scout@lab.eu",
            key=signer.key,
            reader_epoch="z" * 26,
            n=1,
            at=network.clock.wall_ms(),
            author="core@lab.eu",
            streams=(line,),
        )
        path = layout.receipt_path("scout", CLUSTER, "core")
        network.memory.write(path, peer_documents.sign_peer_document(forged, signer))
        network.run_rounds(only=["core"])
        assert network.count_open_pages("core", "scout") == left


def test_a_compromised_key_counts_no_more_and_the_peer_goes_on() -> None:
    """REKEY-2, PAGE-12: what the old key signed is offered again under the new one."""
    network = make_network()
    network.send("core", "scout", "one")
    network.send("core", "all", make_insight("two"))
    network.admit_next_key("core", old_key_state="compromised")
    network.tick("core")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one", "core: two"]


@pytest.mark.parametrize(("old_state", "feed_pages"), [("retired", 2), ("compromised", 1)])
def test_feed_keeps_pages_of_a_former_key_unless_it_is_compromised(
    old_state: KeyState, feed_pages: int
) -> None:
    """REKEY-6."""
    network = make_network()
    network.send("core", "all", make_insight("two"))
    network.admit_next_key("core", old_key_state=old_state)
    network.tick("core")
    network.run_rounds(2)
    assert len(network.list_files(layout.feed_folder("core"))) == feed_pages
    assert network.processed("scout") == ["core: two"]
    assert "PAGE-12" not in network.quarantine_rules("scout")


def test_a_tick_that_died_before_the_files_followed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """REKEY-2: the database says which key signs; repair and export know it, too."""
    network = FolderNetwork(tmp_path)
    network.run_rounds(2)
    request_new_key(network.peers["core"])
    admit_peer(network.signing(), "core", None, reuse=False, confirm=never)
    for step in ("load_seed", "store_key", "os.unlink"):
        with monkeypatch.context() as patch:
            patch.setattr(f"peer.core.keys.{step}", _die)
            with pytest.raises(RuntimeError):
                network.tick("core")
        if step == "load_seed":
            send_note(network.open("core"), "scout", "under the new key")
    core = network.open("core")
    folder = network.folder("core")
    assert core.signer.key in keys.list_public_keys(folder)
    epoch = homes.get_epoch(core)
    network.peers.pop("core").home.close()
    again = repair_home(folder, read_identity(folder), network.clock, SeededEntropy("repair"))
    core = network.open("core")
    assert epoch in homes.get_earlier_epochs(core)
    assert again.epoch == homes.get_epoch(core)
    network.run_rounds(3)
    assert read_identity(folder).key == core.signer.key == keys.load_key(folder).key
    assert sorted(f.name for f in Path(folder).glob("key*")) == ["key", "key.1"]
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: under the new key"]
    network.close()


def _die(*arguments: object) -> None:
    raise RuntimeError


def test_a_death_at_every_step_of_the_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """REKEY-2, REKEY-4: before and after every file that is written, moved or removed."""
    died = 0
    for step in range(1, 40):
        base = tmp_path / str(step)
        base.mkdir()
        network = FolderNetwork(base)
        network.run_rounds()
        send_note(network.peers["core"], "scout", "one")
        request_new_key(network.peers["core"])
        admit_peer(network.signing(), "core", None, reuse=False, confirm=never)
        left = [step]
        with monkeypatch.context() as patch:
            for name in ("replace", "unlink"):
                patch.setattr(f"peer.storage.paths.os.{name}", _dying(getattr(os, name), left))
            try:
                network.tick("core")
            except RuntimeError:
                died += 1
        wanted = homes.get_text(network.peers["core"], "key")
        network.open("core")
        network.run_rounds(3)
        folder = network.folder("core")
        assert keys.load_key(folder).key == read_identity(folder).key == wanted, step
        assert sorted(f.name for f in Path(folder).glob("key*")) == ["key", "key.1"], step
        assert homes.list_processed_texts(network.peers["scout"]) == ["core: one"]
        network.close()
        if left[0] > 0:
            break
    assert left[0] > 0, "there are more steps"
    assert died >= 8


def _step(left: list[int]) -> None:
    left[0] -= 1
    if left[0] == 0:
        raise RuntimeError


def _dying(work: Any, left: list[int]) -> Any:
    """A call that dies before it works, or right after."""

    def call(*arguments: Any, **more: Any) -> Any:
        if not any("peers/core." in str(one) for one in arguments):
            return work(*arguments, **more)
        _step(left)
        done = work(*arguments, **more)
        _step(left)
        return done

    return call


def test_a_home_of_before_the_change_says_that_its_key_is_retired(tmp_path: Path) -> None:
    """HB-4: without the next key; `peer admit` of the old one would help nobody."""
    network = make_network()
    backup = network.backup("core")
    old = network.peers["core"].signer
    network.admit_next_key("core")
    network.run_rounds(2)
    network.restart("core", backup)
    network.peers["core"].signer = old
    report = network.tick("core")
    assert report.state == "paused"
    assert report.human is not None
    assert "is retired" in report.human


def test_all_keys_move_with_a_peer(tmp_path: Path) -> None:
    """REKEY-4, MOVE-1: former ones, and the one that it asked for."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    request_new_key(network.peers["core"])
    admit_peer(network.signing(), "core", None, reuse=False, confirm=never)
    network.run_rounds()
    asked = request_new_key(network.peers["core"])
    network.peers.pop("core").home.close()
    folder, identity = select_identity(network.home, "peers", "core", None)
    export_peer(folder, identity, str(tmp_path / "core.peer"), network.clock)
    there, _ = import_peer(str(tmp_path / "other"), str(tmp_path / "core.peer"), None)
    assert keys.list_public_keys(there) == keys.list_public_keys(folder)
    assert len(keys.list_public_keys(there)) == 3
    again = join_network(
        str(tmp_path / "other"), network.share, "core", None, network.clock, SeededEntropy("x")
    )
    assert again.admit is None, "joining again keeps asking for the new key"
    admit_peer(network.signing(), "core", asked.fingerprint, reuse=False, confirm=never)
    network.close()


def test_a_card_that_cannot_be_written_is_written_by_asking_again(tmp_path: Path) -> None:
    """REKEY-1: and it is the same key."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    core = network.peers["core"]
    Path(network.share).rename(tmp_path / "away")
    with pytest.raises(ShareError):
        request_new_key(core)
    (tmp_path / "away").rename(network.share)
    asked = request_new_key(core)
    card = Path(network.share, *layout.card_path("core").split("/"))
    assert canonical.decode(card.read_bytes())["signed"]["succeeds"]["key"] == core.signer.key
    assert asked.old_fingerprint == core.fingerprint
    network.close()


# ------------------------------------------------------------------------------ the steward


@pytest.fixture
def apart(tmp_path: Path) -> FolderNetwork:
    """The steward's home is not that of the peers."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    request_new_key(network.peers["core"])
    return network


def _signing(network: FolderNetwork) -> Any:
    signing = network.signing()
    signing.home = str(network.base / "elsewhere")
    return signing


def _state(roster: Roster, network: FolderNetwork) -> str | None:
    member = roster.get_member("core")
    assert member is not None
    return member.get_key_state(network.peers["core"].signer.key)


def test_a_key_that_the_old_one_vouches_for_needs_a_person_who_wants_it(
    apart: FolderNetwork,
) -> None:
    """JOIN-4, JOIN-2: and no fingerprint; the old key retires."""
    with pytest.raises(HumanNeededError, match="--rekey"):
        admit_peer(_signing(apart), "core", None, reuse=False, confirm=never)
    roster, changed = admit_peer(
        _signing(apart), "core", None, reuse=False, rekey=True, confirm=never
    )
    assert changed
    assert _state(roster, apart) == "retired"
    assert not admit_peer(
        _signing(apart), "core", None, reuse=False, rekey=True, confirm=lambda _: True
    )[1]
    apart.close()


def test_a_forged_succession_is_none(apart: FolderNetwork) -> None:
    """CARD-4, JOIN-4: somebody else's card, with the true succession of another key."""
    card = Path(apart.share, *layout.card_path("core").split("/"))
    true = canonical.decode(card.read_bytes())["signed"]["succeeds"]
    thief = join_network(
        str(apart.base / "thief"),
        apart.share,
        "core",
        None,
        apart.clock,
        SeededEntropy("thief"),
        rekey=True,
    )
    folder, _ = select_identity(str(apart.base / "thief"), "peers", "core", None)
    identity = thief.identity
    mine = verify_card(card.read_bytes(), identity.network, "core", CLUSTER)
    forged = replace(mine, succeeds=KeySuccession(**true))
    card.write_bytes(peer_documents.sign_peer_document(forged, keys.load_key(folder)))
    assert find_predecessor_key(forged) is None
    mending = f"peer admit core --rekey --fingerprint {thief.fingerprint}"
    with pytest.raises(HumanNeededError, match=mending):
        admit_peer(_signing(apart), "core", None, reuse=False, rekey=True, confirm=never)
    with pytest.raises(HumanNeededError, match=mending):
        admit_peer(_signing(apart), "core", None, reuse=False, confirm=never)
    with pytest.raises(UsageError, match=mending):
        admit_peer(_signing(apart), "core", thief.fingerprint, reuse=False, confirm=never)
    apart.close()


def test_a_compromised_key_vouches_for_nothing(apart: FolderNetwork) -> None:
    """JOIN-4: whoever stole it could ask for any; the fingerprint decides."""
    with pytest.raises(HumanNeededError, match="compare"):
        admit_peer(
            _signing(apart), "core", None, reuse=False, rekey=True, compromised=True, confirm=never
        )
    asked = apart.peers["core"].next_signer
    assert asked is not None
    shown = request_new_key(apart.peers["core"]).fingerprint
    roster, _ = admit_peer(
        _signing(apart), "core", shown, reuse=False, compromised=True, confirm=never
    )
    assert _state(roster, apart) == "compromised"
    member = roster.get_member("core")
    assert member is not None
    assert member.reused == 0
    apart.run_rounds(3)
    assert apart.peers["core"].signer.key == asked.key
    apart.close()


@pytest.mark.parametrize("compromised", [False, True])
def test_a_former_key_vouches_for_nobody(apart: FolderNetwork, compromised: bool) -> None:
    """JOIN-4: whoever finds it in an old backup asks in vain, be it retired or compromised."""
    former = apart.peers["core"].signer
    shown = request_new_key(apart.peers["core"]).fingerprint
    roster, _ = admit_peer(
        _signing(apart),
        "core",
        shown,
        reuse=False,
        rekey=True,
        compromised=compromised,
        confirm=never,
    )
    assert _state(roster, apart) == ("compromised" if compromised else "retired")
    card = Path(apart.share, *layout.card_path("core").split("/"))
    thief = Signer(b"thief" * 6 + b"xx")
    true = verify_card(card.read_bytes(), apart.peers["core"].identity.network, "core", CLUSTER)
    forged = sign_succession(replace(true, key=thief.key), former)
    assert find_predecessor_key(forged) == former.key
    card.write_bytes(peer_documents.sign_peer_document(forged, thief))
    with pytest.raises(HumanNeededError, match="compare"):
        admit_peer(_signing(apart), "core", None, reuse=False, rekey=True, confirm=never)
    apart.close()


def test_a_name_whose_keys_are_all_over_has_another_holder(apart: FolderNetwork) -> None:
    """JOIN-3: admitted without a word of who it is, nobody takes them for one."""
    shown = request_new_key(apart.peers["core"]).fingerprint
    revoke_key(_signing(apart), apart.peers["core"].signer.key, "*", "stolen")
    roster, _ = admit_peer(_signing(apart), "core", shown, reuse=False, confirm=never)
    member = roster.get_member("core")
    assert member is not None
    assert (member.reused, _state(roster, apart)) == (1, "compromised")
    apart.close()


def test_a_former_key_can_be_declared_compromised_later(apart: FolderNetwork) -> None:
    """JOIN-4, PAGE-12: it admits nobody, so no fingerprint is needed; and again changes nothing."""
    with pytest.raises(UsageError, match="rekey"):
        admit_peer(_signing(apart), "scout", None, reuse=False, compromised=True, confirm=never)
    admit_peer(_signing(apart), "core", None, reuse=False, rekey=True, confirm=never)
    again = admit_peer(_signing(apart), "core", None, reuse=False, compromised=True, confirm=never)
    assert (_state(again[0], apart), again[1]) == ("compromised", True)
    roster, changed = admit_peer(
        _signing(apart), "core", None, reuse=False, compromised=True, confirm=never
    )
    assert (_state(roster, apart), changed) == ("compromised", False)
    apart.close()


def test_a_name_has_no_more_keys_than_a_roster_holds(apart: FolderNetwork) -> None:
    """JOIN-4, AUTH-1: the seventeenth key is refused before anything is signed."""
    for _ in range(15):
        admit_peer(apart.signing(), "core", None, reuse=False, confirm=never)
        apart.run_rounds()
        request_new_key(apart.peers["core"])
    with pytest.raises(UsageError, match="16 keys"):
        admit_peer(apart.signing(), "core", None, reuse=False, confirm=never)
    apart.close()


# ------------------------------------------------------------------------------ as it is typed


def test_rekey_as_it_is_typed(tmp_path: Path) -> None:
    """REKEY-1, REKEY-2, JOIN-4: from asking to a message under the new key."""
    peer: PeerCli = typed(tmp_path)
    said = peer("rekey", "--as", "core", "--json").json
    assert said.keys() == {"name", "former", "fingerprint", "again", "admit"}
    assert said["admit"] == f"peer admit core --rekey --fingerprint {said['fingerprint']}"
    assert "still asks" in peer("rekey", "--as", "core").stdout
    assert said["fingerprint"] in peer("attention", "--as", "core").stdout
    peer("tick", "--as", "core")
    assert peer("status", "--as", "core", "--json").json["fingerprint"] == said["former"]
    admitted = peer(*said["admit"].split()[1:], "--json").json
    assert (admitted["fingerprint"], admitted["changed"]) == (said["fingerprint"], True)
    assert "delivered" in peer("send", "--as", "core", "scout", "hello").stderr
    peer("tick", "--all")
    assert peer("status", "--as", "core", "--json").json["fingerprint"] == said["fingerprint"]
    (message,) = peer("inbox", "--as", "scout", "--json").json
    assert (message["text"], message["trust"]) == ("hello", "admitted")
    assert peer("doctor", "--as", "core", "--json").json["ok"]
    peer("admit", "core", "--reuse", "--rekey", code=2)
    assert os.path.exists(peer.get_peer_dir("core") / "key.1")
    assert "--compromised" in peer("rekey", "--as", "core", "--compromised").stdout
