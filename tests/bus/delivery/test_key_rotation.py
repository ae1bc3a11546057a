"""Key rotation loses and duplicates nothing, and no stream or epoch ever uses two keys."""

from __future__ import annotations

import os
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from peer.bus.mail import send
from peer.home import keys
from peer.home.local_peer import open_peer
from peer.home.lock import try_acquire
from peer.home.storage import state_keys
from peer.home.storage.paths import read_identity, select_identity
from peer.membership.join import join_network, leave_network, request_new_key
from peer.membership.repair import repair_home
from peer.membership.stewards.admission import admit_peer
from peer.membership.stewards.delegation import revoke_key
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
from tests.support.peer_cli import make_network as make_cli_network


def decline(prompt: str) -> bool:
    return False


def collect_keys_by_epoch(network: Network) -> dict[tuple[str, str], set[str]]:
    """Return the keys of all published pages, receipts and heartbeats, by (author, epoch)."""
    keys_by_epoch: dict[tuple[str, str], set[str]] = {}
    for path in network.list_files("peers"):
        if path.endswith("card.json"):
            continue
        signed = canonical.decode(network.read_file(path))["signed"]
        signer = signed.get("author") if signed["type"] != "soma/receipt/1" else signed["reader"]
        epoch = signed.get("reader_epoch") or signed["epoch"]
        keys_by_epoch.setdefault((signer, epoch), set()).add(signed["key"])
    return keys_by_epoch


# Requesting a new key.


@pytest.mark.integration
def test_peer_keeps_using_old_key_until_its_new_key_is_admitted(tmp_path: Path) -> None:
    """REKEY-1."""
    network = FolderNetwork(tmp_path)
    network.run_rounds(2)
    core = network.peers["core"]
    old = core.signer.key
    epoch = homes.get_epoch(core)
    requested = request_new_key(core)
    assert not requested.already_requested
    assert request_new_key(core).fingerprint == requested.fingerprint
    assert request_new_key(core).already_requested
    assert [problem.kind for problem in homes.list_problems(core)] == ["rekey"]
    for _ in range(2):
        send_note(core, "scout", "still the old key")
        network.run_rounds(2)
        core = network.open("core")
        assert (core.signer.key, homes.get_epoch(core)) == (old, epoch)
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: still the old key"] * 2
    network.close()


@pytest.mark.integration
def test_admitted_key_is_used_on_the_next_tick_and_messages_continue(tmp_path: Path) -> None:
    """REKEY-1, SEAL-10."""
    network = FolderNetwork(tmp_path)
    network.run_rounds(2)
    core = network.peers["core"]
    scout = network.peers["scout"]
    old = core.signer.key
    send_note(scout, "core", "to the old key")
    send_note(core, "scout", "from the old key")
    requested = request_new_key(core)
    roster, changed = admit_peer(network.signing(), "core", None, reuse=False, confirm=decline)
    assert changed
    member = roster.get_member("core")
    assert member is not None
    assert member.get_key_state(old) == "retired"
    assert member.reuse_count == 0
    network.run_rounds(3)
    assert core.fingerprint == requested.fingerprint
    folder = Path(network.folder("core"))
    assert read_identity(str(folder)).key == core.signer.key
    assert keys.load_key(str(folder)).key == core.signer.key
    assert keys.load_key(str(folder), "key.1").key == old
    assert not (folder / "key.next").exists()
    assert {file.stat().st_mode & 0o777 for file in folder.glob("key*")} == {0o600}
    core = network.open("core")
    send_note(core, "scout", "from the new key")
    network.run_rounds(2)
    assert homes.list_processed_texts(scout) == ["core: from the new key", "core: from the old key"]
    assert homes.list_processed_texts(core) == ["scout: to the old key"]
    for peer in (core, scout):
        assert [problem.key for problem in homes.list_problems(peer)] == []
        assert homes.list_quarantined(peer) == []
    network.close()


@pytest.mark.integration
@pytest.mark.parametrize("times", [1, 3])
def test_repeated_rotations_keep_every_former_key(tmp_path: Path, times: int) -> None:
    """REKEY-1, SEAL-10."""
    network = FolderNetwork(tmp_path)
    network.run_rounds(2)
    used = []
    for number in range(times):
        core = network.peers["core"]
        used.append(core.signer.key)
        request_new_key(core)
        admit_peer(network.signing(), "core", None, reuse=False, confirm=decline)
        send_note(core, "scout", f"message {number}")
        network.run_rounds(2)
    folder = network.folder("core")
    assert [keys.load_key(folder, f"key.{index + 1}").key for index in range(times)] == used
    assert keys.find_key(folder, used[0]).key == used[0]
    assert len(homes.list_processed_texts(network.peers["scout"])) == times
    network.close()


def test_key_request_fails_during_a_tick_and_after_leaving(tmp_path: Path) -> None:
    """REKEY-1."""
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


@pytest.mark.integration
def test_missing_or_exposed_key_file_raises_home_error(tmp_path: Path) -> None:
    """REKEY-1."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    request_new_key(network.peers["core"])
    admit_peer(network.signing(), "core", None, reuse=False, confirm=decline)
    network.run_rounds()
    folder = Path(network.folder("core"))
    (folder / "key").write_bytes((folder / "key.1").read_bytes())
    with pytest.raises(HomeError, match="restore the key from a backup"):
        network.open("core")
    (folder / "key.1").chmod(0o644)
    with pytest.raises(HomeError, match="chmod 600"):
        network.open("core")
    assert len(keys.list_public_keys(str(folder))) == 1
    network.peers.clear()
    memory_network = make_network()
    memory_network.admit_next_key("core")
    memory_network.tick("core")
    memory_network.peers["core"].signer = memory_network.peers["scout"].signer
    with pytest.raises(HomeError, match=r"key \S{8}…"):
        memory_network.tick("core")


# Switching keys.


@pytest.mark.integration
def test_messages_in_flight_during_key_rotation_are_delivered_once() -> None:
    """REKEY-1."""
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
    assert [message.id for message in network.messages("smith")] == list(sent.ids)
    assert network.run_until_idle()
    assert all(len(epoch_keys) == 1 for epoch_keys in collect_keys_by_epoch(network).values())
    for name in network.peers:
        assert network.problem_keys(name) == []
        assert network.quarantined(name) == [], "files under the retired key are stale, not invalid"


def test_send_switches_to_newly_admitted_key_or_queues_the_message_if_it_cannot() -> None:
    """The message is queued if a tick holds the lock or the shared folder is unavailable.

    See REKEY-1, SEND-1.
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
        patch.setattr("peer.home.lock.try_acquire", lambda folder: nullcontext(False))
        assert network.send("core", "scout", "three").state == "queued"
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one", "core: three", "core: two"]


@pytest.mark.integration
def test_process_holding_the_old_key_signs_with_the_new_one_after_rotation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """REKEY-1."""
    network = FolderNetwork(tmp_path)
    network.run_rounds(2)
    core = network.peers["core"]
    request_new_key(core)
    stale_peer = open_peer(
        *select_identity(network.home, "peers", "core", None), clock=network.clock
    )
    old = stale_peer.signer.key
    scan = send._scan_before_signing

    def scan_then_rotate(*arguments: Any) -> Any:
        result = scan(*arguments)  # This is the last step before the transaction that signs.
        admit_peer(network.signing(), "core", None, reuse=False, confirm=decline)
        network.tick("core")
        return result

    with monkeypatch.context() as patch:
        patch.setattr(send, "_scan_before_signing", scan_then_rotate)
        assert stale_peer.signer.key == old
        send_note(stale_peer, "scout", "at that moment")
    assert stale_peer.signer.key == core.signer.key != old
    stale_peer.home.close()
    network.run_rounds(3)
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: at that moment"]
    pages = homes.list_pages(core)
    assert {canonical.decode(page.data)["signed"]["key"] for page in pages} == {core.signer.key}
    network.close()


@pytest.mark.integration
def test_heartbeat_stops_announcing_old_broadcast_after_key_rotation() -> None:
    """REKEY-1."""
    network = make_network()
    network.send("core", "all", "long ago")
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


def test_recipient_with_a_stale_roster_accepts_pages_once_it_updates() -> None:
    """REKEY-1, PAGE-11."""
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


def test_halted_peer_rotates_its_key_and_stops_announcing_old_broadcasts() -> None:
    """REKEY-1, HALT-4."""
    network = make_network()
    network.send("core", "all", make_insight("one"))
    network.run_rounds()
    sign_halt(network.signing, f"core@{CLUSTER}", "")
    network.admit_next_key("core")
    network.run_rounds(2)
    heartbeat = network.read_heartbeat("core")
    assert heartbeat["key"] == network.peers["core"].signer.key
    assert heartbeat["halted"]
    assert "feed" not in heartbeat
    network.resume_all()
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one"]


# Backups and crashes.


def test_restoring_backup_from_before_key_rotation_loses_no_message() -> None:
    """REKEY-1, EPOCH-4, EPOCH-2."""
    network = make_network()
    network.admit_next_key("core")
    backup = network.backup("core")
    peer = network.peers["core"]
    old = peer.signer
    new = peer.next_signer
    network.send("core", "scout", "from the lost epoch")
    network.run_rounds(2)
    lost = homes.get_epoch(network.peers["core"])
    network.restart("core", homes.copy_home(backup))
    restored = network.peers["core"]
    restored.signer = old
    restored.next_signer = new
    network.send("core", "scout", "from the next epoch")
    network.run_rounds(4)
    assert lost in network.read_heartbeat("core")["earlier_epochs"]
    assert network.processed("scout") == [
        "core: from the lost epoch",
        "core: from the next epoch",
    ]
    assert network.problem_keys("scout") == []


def test_receipt_signed_with_a_retired_key_does_not_stop_resending() -> None:
    """RCPT-4."""
    network = make_network()
    former = network.peers["scout"].signer
    network.rekey("scout")
    network.run_rounds(3)
    network.send("core", "scout", "never received")
    page = homes.list_pages(network.peers["core"], "scout@lab.eu")[-1]
    entry = StreamReceipt(
        key=network.peers["core"].signer.key,
        epoch=page.epoch,
        audience=page.audience,
        received=page.seq,
        head=page.hash,
        processed=page.seq,
    )
    for signer, open_pages in ((former, 1), (network.peers["scout"].signer, 0)):
        forged = Receipt(
            network=network.network,
            reader="scout@lab.eu",
            key=signer.key,
            reader_epoch="z" * 26,
            seq=1,
            at=network.clock.wall_ms(),
            author="core@lab.eu",
            streams=(entry,),
        )
        path = layout.receipt_path("scout", CLUSTER, "core")
        network.files.write(path, peer_documents.sign_peer_document(forged, signer))
        network.run_rounds(only=["core"])
        assert network.count_open_pages("core", "scout") == open_pages


def test_messages_under_a_compromised_key_are_resent_under_the_new_key() -> None:
    """REKEY-1, PAGE-12."""
    network = make_network()
    network.send("core", "scout", "one")
    network.send("core", "all", make_insight("two"))
    network.admit_next_key("core", old_key_state="compromised")
    network.tick("core")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one", "core: two"]


@pytest.mark.parametrize(("old_state", "feed_pages"), [("retired", 2), ("compromised", 1)])
def test_broadcasts_signed_with_former_key_stay_published_unless_it_is_compromised(
    old_state: KeyState, feed_pages: int
) -> None:
    """REKEY-5."""
    network = make_network()
    network.send("core", "all", make_insight("two"))
    network.admit_next_key("core", old_key_state=old_state)
    network.tick("core")
    network.run_rounds(2)
    assert len(network.list_files(layout.feed_folder("core"))) == feed_pages
    assert network.processed("scout") == ["core: two"]
    assert "PAGE-12" not in network.quarantine_rules("scout")


@pytest.mark.integration
def test_crash_before_key_files_are_updated_recovers_from_the_database(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """REKEY-1."""
    network = FolderNetwork(tmp_path)
    network.run_rounds(2)
    request_new_key(network.peers["core"])
    admit_peer(network.signing(), "core", None, reuse=False, confirm=decline)
    for step in ("load_seed", "store_key", "os.unlink"):
        with monkeypatch.context() as patch:
            patch.setattr(f"peer.home.keys.{step}", _raise_crash)
            with pytest.raises(RuntimeError):
                network.tick("core")
        if step == "load_seed":
            send_note(network.open("core"), "scout", "under the new key")
    core = network.open("core")
    folder = network.folder("core")
    assert core.signer.key in keys.list_public_keys(folder)
    epoch = homes.get_epoch(core)
    network.peers.pop("core").home.close()
    repaired = repair_home(folder, read_identity(folder), network.clock, SeededEntropy("repair"))
    core = network.open("core")
    assert epoch in homes.get_earlier_epochs(core)
    assert repaired.epoch == homes.get_epoch(core)
    network.run_rounds(3)
    assert read_identity(folder).key == core.signer.key == keys.load_key(folder).key
    assert sorted(file.name for file in Path(folder).glob("key*")) == ["key", "key.1"]
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: under the new key"]
    network.close()


def _raise_crash(*arguments: object) -> None:
    raise RuntimeError


@pytest.mark.integration
def test_crash_at_any_key_file_operation_leaves_rotation_recoverable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """REKEY-1, SEAL-10."""
    crashes = 0
    for step in range(1, 40):
        base = tmp_path / str(step)
        base.mkdir()
        network = FolderNetwork(base)
        network.run_rounds()
        send_note(network.peers["core"], "scout", "one")
        request_new_key(network.peers["core"])
        admit_peer(network.signing(), "core", None, reuse=False, confirm=decline)
        steps_left = [step]
        with monkeypatch.context() as patch:
            for name in ("replace", "unlink"):
                patch.setattr(
                    f"peer.home.storage.paths.os.{name}",
                    _with_crash_points(getattr(os, name), steps_left),
                )
            try:
                network.tick("core")
            except RuntimeError:
                crashes += 1
        expected_key = homes.get_value(network.peers["core"], state_keys.SIGNING_KEY)
        network.open("core")
        network.run_rounds(3)
        folder = network.folder("core")
        assert keys.load_key(folder).key == read_identity(folder).key == expected_key, step
        assert sorted(file.name for file in Path(folder).glob("key*")) == ["key", "key.1"], step
        assert homes.list_processed_texts(network.peers["scout"]) == ["core: one"]
        network.close()
        if steps_left[0] > 0:
            break
    assert steps_left[0] > 0, "the loop must cover every step"
    assert crashes >= 8


def _count_down(steps_left: list[int]) -> None:
    steps_left[0] -= 1
    if steps_left[0] == 0:
        raise RuntimeError


def _with_crash_points(function: Any, steps_left: list[int]) -> Any:
    """Wrap a file operation so that it can crash just before or after it runs."""

    def call(*arguments: Any, **options: Any) -> Any:
        if not any("peers/core." in str(argument) for argument in arguments):
            return function(*arguments, **options)
        _count_down(steps_left)
        result = function(*arguments, **options)
        _count_down(steps_left)
        return result

    return call


def test_home_restored_with_a_retired_key_pauses_and_reports_it(tmp_path: Path) -> None:
    """HB-4."""
    network = make_network()
    backup = network.backup("core")
    old = network.peers["core"].signer
    network.admit_next_key("core")
    network.run_rounds(2)
    network.restart("core", backup)
    network.peers["core"].signer = old
    report = network.tick("core")
    assert report.state == "paused"
    assert report.required_action is not None
    assert "retired" in report.required_action


def test_new_key_request_that_failed_in_an_outage_is_published_when_repeated(
    tmp_path: Path,
) -> None:
    """REKEY-1."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    core = network.peers["core"]
    Path(network.share).rename(tmp_path / "away")
    with pytest.raises(ShareError):
        request_new_key(core)
    (tmp_path / "away").rename(network.share)
    requested = request_new_key(core)
    card = Path(network.share, *layout.card_path("core").split("/"))
    assert canonical.decode(card.read_bytes())["signed"]["succession"]["key"] == core.signer.key
    assert requested.old_fingerprint == core.fingerprint
    network.close()


# Admitting the new key.


@pytest.fixture
def network(tmp_path: Path) -> FolderNetwork:
    """Return a network in which core has requested a new key."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    request_new_key(network.peers["core"])
    return network


def _open_remote_steward(network: FolderNetwork) -> Any:
    """Return a signing session for a steward whose home is separate from the peers'."""
    signing = network.signing()
    signing.home = str(network.base / "elsewhere")
    return signing


def _get_core_key_state(roster: Roster, network: FolderNetwork) -> str | None:
    member = roster.get_member("core")
    assert member is not None
    return member.get_key_state(network.peers["core"].signer.key)


def test_admitting_new_key_signed_by_old_key_needs_rekey_flag_but_no_fingerprint(
    network: FolderNetwork,
) -> None:
    """JOIN-2."""
    with pytest.raises(HumanNeededError, match="--rekey"):
        admit_peer(_open_remote_steward(network), "core", None, reuse=False, confirm=decline)
    roster, changed = admit_peer(
        _open_remote_steward(network), "core", None, reuse=False, rekey=True, confirm=decline
    )
    assert changed
    assert _get_core_key_state(roster, network) == "retired"
    assert not admit_peer(
        _open_remote_steward(network), "core", None, reuse=False, rekey=True, confirm=lambda _: True
    )[1]
    network.close()


@pytest.mark.integration
def test_attacker_with_a_copied_key_rotation_proof_is_not_admitted_automatically(
    network: FolderNetwork,
) -> None:
    """CARD-4, JOIN-2."""
    card = Path(network.share, *layout.card_path("core").split("/"))
    succession = canonical.decode(card.read_bytes())["signed"]["succession"]
    thief = join_network(
        str(network.base / "thief"),
        network.share,
        "core",
        None,
        network.clock,
        SeededEntropy("thief"),
        rekey=True,
    )
    folder, _ = select_identity(str(network.base / "thief"), "peers", "core", None)
    identity = thief.identity
    thief_card = verify_card(card.read_bytes(), identity.network, "core", CLUSTER)
    forged = replace(thief_card, succession=KeySuccession(**succession))
    card.write_bytes(peer_documents.sign_peer_document(forged, keys.load_key(folder)))
    assert find_predecessor_key(forged) is None
    suggested_command = f"peer member admit core --rekey --fingerprint {thief.fingerprint}"
    with pytest.raises(HumanNeededError, match=suggested_command):
        admit_peer(
            _open_remote_steward(network), "core", None, reuse=False, rekey=True, confirm=decline
        )
    with pytest.raises(HumanNeededError, match=suggested_command):
        admit_peer(_open_remote_steward(network), "core", None, reuse=False, confirm=decline)
    with pytest.raises(UsageError, match=suggested_command):
        admit_peer(
            _open_remote_steward(network), "core", thief.fingerprint, reuse=False, confirm=decline
        )
    network.close()


@pytest.mark.integration
def test_compromised_key_cannot_endorse_its_successor(network: FolderNetwork) -> None:
    """JOIN-2."""
    with pytest.raises(HumanNeededError, match=r"`peer member admit core .*--fingerprint "):
        admit_peer(
            _open_remote_steward(network),
            "core",
            None,
            reuse=False,
            rekey=True,
            compromised=True,
            confirm=decline,
        )
    requested = network.peers["core"].next_signer
    assert requested is not None
    fingerprint = request_new_key(network.peers["core"]).fingerprint
    roster, _ = admit_peer(
        _open_remote_steward(network),
        "core",
        fingerprint,
        reuse=False,
        compromised=True,
        confirm=decline,
    )
    assert _get_core_key_state(roster, network) == "compromised"
    member = roster.get_member("core")
    assert member is not None
    assert member.reuse_count == 0
    network.run_rounds(3)
    assert network.peers["core"].signer.key == requested.key
    network.close()


@pytest.mark.parametrize("compromised", [False, True])
def test_former_key_cannot_endorse_a_new_key(network: FolderNetwork, compromised: bool) -> None:
    """JOIN-2."""
    former = network.peers["core"].signer
    fingerprint = request_new_key(network.peers["core"]).fingerprint
    roster, _ = admit_peer(
        _open_remote_steward(network),
        "core",
        fingerprint,
        reuse=False,
        rekey=True,
        compromised=compromised,
        confirm=decline,
    )
    assert _get_core_key_state(roster, network) == ("compromised" if compromised else "retired")
    card = Path(network.share, *layout.card_path("core").split("/"))
    thief = Signer(b"thief" * 6 + b"xx")
    genuine = verify_card(
        card.read_bytes(), network.peers["core"].identity.network, "core", CLUSTER
    )
    forged = sign_succession(replace(genuine, key=thief.key), former)
    assert find_predecessor_key(forged) == former.key
    card.write_bytes(peer_documents.sign_peer_document(forged, thief))
    with pytest.raises(HumanNeededError, match=r"`peer member admit core .*--fingerprint "):
        admit_peer(
            _open_remote_steward(network), "core", None, reuse=False, rekey=True, confirm=decline
        )
    network.close()


def test_readmission_after_all_keys_are_revoked_counts_as_name_reuse(
    network: FolderNetwork,
) -> None:
    """JOIN-2."""
    fingerprint = request_new_key(network.peers["core"]).fingerprint
    revoke_key(_open_remote_steward(network), network.peers["core"].signer.key, "*", "stolen")
    roster, _ = admit_peer(
        _open_remote_steward(network), "core", fingerprint, reuse=False, confirm=decline
    )
    member = roster.get_member("core")
    assert member is not None
    assert (member.reuse_count, _get_core_key_state(roster, network)) == (1, "compromised")
    network.close()


def test_retired_key_can_later_be_marked_compromised_idempotently(network: FolderNetwork) -> None:
    """JOIN-2, PAGE-12."""
    with pytest.raises(UsageError, match="rekey"):
        admit_peer(
            _open_remote_steward(network),
            "scout",
            None,
            reuse=False,
            compromised=True,
            confirm=decline,
        )
    admit_peer(
        _open_remote_steward(network), "core", None, reuse=False, rekey=True, confirm=decline
    )
    result = admit_peer(
        _open_remote_steward(network), "core", None, reuse=False, compromised=True, confirm=decline
    )
    assert (_get_core_key_state(result[0], network), result[1]) == ("compromised", True)
    roster, changed = admit_peer(
        _open_remote_steward(network), "core", None, reuse=False, compromised=True, confirm=decline
    )
    assert (_get_core_key_state(roster, network), changed) == ("compromised", False)
    network.close()


@pytest.mark.integration
def test_seventeenth_key_for_a_member_is_rejected(network: FolderNetwork) -> None:
    """JOIN-2, AUTH-1."""
    for _ in range(15):
        admit_peer(network.signing(), "core", None, reuse=False, confirm=decline)
        network.run_rounds()
        request_new_key(network.peers["core"])
    with pytest.raises(UsageError, match="16 keys"):
        admit_peer(network.signing(), "core", None, reuse=False, confirm=decline)
    network.close()


# The command line.


@pytest.mark.integration
def test_rekey_and_admit_commands_rotate_the_key_end_to_end(tmp_path: Path) -> None:
    """REKEY-1, JOIN-2."""
    peer: PeerCli = make_cli_network(tmp_path)
    request = peer("join", "--rekey", "--as", "core", "--json").json
    assert request.keys() == {
        "name",
        "old_fingerprint",
        "fingerprint",
        "already_requested",
        "admit_command",
    }
    assert (
        request["admit_command"]
        == f"peer member admit core --rekey --fingerprint {request['fingerprint']}"
    )
    assert peer("join", "--rekey", "--as", "core", "--json").json == request | {
        "already_requested": True
    }
    assert request["fingerprint"] in peer("status", "attention", "--as", "core").stdout
    peer("tick", "--as", "core")
    assert (
        peer("status", "--as", "core", "--json").json["fingerprint"] == request["old_fingerprint"]
    )
    admitted = peer(*request["admit_command"].split()[1:], "--json").json
    assert (admitted["fingerprint"], admitted["changed"]) == (request["fingerprint"], True)
    assert "delivered" in peer("send", "--as", "core", "scout", "hello").stderr
    peer("tick", "--all")
    assert peer("status", "--as", "core", "--json").json["fingerprint"] == request["fingerprint"]
    (message,) = peer("inbox", "--as", "scout", "--json").json
    assert (message["text"], message["trust"]) == ("hello", "admitted")
    assert peer("doctor", "--as", "core", "--json").json["ok"]
    peer("member", "admit", "core", "--reuse", "--rekey", code=2)
    assert os.path.exists(peer.get_peer_dir("core") / "key.1")
    assert "--compromised" in peer("join", "--rekey", "--as", "core", "--compromised").stdout
