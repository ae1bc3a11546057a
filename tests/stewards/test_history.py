"""Compaction of the roster history: its cost, its safety and its audit."""

from __future__ import annotations

import copy
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from itertools import count

import pytest

from peer.governance.authorization import get_authorization
from peer.simulation.drive import Killed
from peer.stewards import history
from peer.stewards.admission import sign_member_changes
from peer.stewards.audit import AuditHistory, read_history
from peer.stewards.halts import sign_halt
from peer.stewards.signing import SigningSession, get_roster_and_draft, load_current_roster
from soma_protocol import canonical
from soma_protocol.errors import HomeError, ShareError
from soma_protocol.governance.documents import ROSTER, Member, MemberKey, Roster
from soma_protocol.governance.history_pack import HistoryPack, decode_pack, encode_pack
from soma_protocol.signing import Envelope
from soma_registry import layout, steward_documents
from tests.support.faulty_share import Fault, FaultyShare
from tests.support.governance.stewards import Stewards
from tests.support.network import CLUSTER, Network, fail_always, make_network


@pytest.fixture(autouse=True)
def _treat_rosters_as_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "MAX_RECENT_BYTES", 0)


@pytest.fixture
def network() -> Network:
    return make_network("core", "scout")


@pytest.fixture
def stewards(network: Network) -> Stewards:
    return Stewards(network)


@pytest.fixture
def kay(stewards: Stewards) -> SigningSession:
    return stewards.signing("kay")


def change_member(signing: SigningSession, name: str, member: Member | None) -> Roster:
    current, draft = get_roster_and_draft(signing, signing.load_catalog())
    return sign_member_changes(signing, current, draft, {name: member})


def make_member(signing: SigningSession) -> Member:
    key = signing.entropy.random_bytes(32)
    return Member(name=f"m{key.hex()[:8]}", keys=(MemberKey(key=canonical.encode_base64(key)),))


def admit_members(signing: SigningSession, number: int) -> None:
    for _ in range(number):
        member = make_member(signing)
        change_member(signing, member.name, member)


def write_unpacked_rosters(stewards: Stewards, number: int, signer: str = "kay") -> None:
    """Publish rosters without compacting them."""
    cluster_key = stewards.roster().cluster_key
    for _ in range(number):
        stewards.sign(stewards.roster(cluster_key=cluster_key), signer)


def list_versions(network: Network) -> list[int]:
    return sorted(filter(None, map(layout.parse_roster_version, network.list_files("charter"))))


def list_packs(network: Network) -> list[str]:
    return list(steward_documents.iter_pack_paths(network.memory))


def audit(network: Network) -> AuditHistory:
    return read_history(network.memory, network.network, network.clock.wall_ms())


def assert_complete_history(network: Network, newest: int) -> None:
    result = audit(network)
    assert result.problems == []
    versions = [row["number"] for row in result.rows if row["document"] == "roster"]
    assert versions == list(range(1, newest + 1))


@pytest.mark.integration
def test_reads_and_signature_checks_do_not_grow_with_the_history(
    network: Network, stewards: Stewards, kay: SigningSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    checks = Counter[str]()
    check_signatures = Envelope.all_signatures_valid

    def count_check(envelope: Envelope) -> bool:
        checks[envelope.type] += 1
        return check_signatures(envelope)

    def count_work(signing: SigningSession) -> tuple[Counter[str], int]:
        checks.clear()
        share = FaultyShare(network.memory)
        admit_members(replace(signing, share=share), 1)
        return Counter(call.op for call in share.calls), checks[ROSTER]

    monkeypatch.setattr(Envelope, "all_signatures_valid", count_check)
    monkeypatch.setattr("soma_protocol.cache._active_caches", [])  # Commands run without it.
    admit_members(kay, 5)
    early = count_work(kay)
    admit_members(kay, 130)
    assert count_work(kay) == early
    assert len(list(kay.archive.read_all())) == 4  # The root, the charter and two rosters.
    assert sum(len(network.read_file(path)) for path in network.list_files("charter")) < 100_000
    checks.clear()
    sign_halt(replace(kay), "*", "drill")
    assert checks[ROSTER] == 2
    assert_complete_history(network, 139)


@pytest.mark.integration
def test_sleeping_peer_catches_up_without_reading_packs_or_restoring_rosters(
    network: Network, stewards: Stewards, kay: SigningSession
) -> None:
    """HIST-5, with an uncompacted history of 1,000 versions as the start."""
    stewards.tick()
    write_unpacked_rosters(stewards, 1_000)
    change_member(kay, "scout", None)
    network.clock.advance(60_000)
    calls = network.record_calls("core", lambda: network.tick_on_current_share("core"))
    assert not any(layout.parse_pack_start(path) for _, path in calls)
    stewards.tick()
    assert get_authorization(network.peers["core"]).active_members == {"core"}
    assert network.problem_keys("core") == []
    assert list_versions(network) == [1_002, 1_003]


def test_announced_roster_that_was_packed_during_a_tick_is_not_reported_as_withheld(
    network: Network, stewards: Stewards, kay: SigningSession
) -> None:
    admit_members(kay, 1)
    network.tick("scout")
    admit_members(kay, 3)
    report = network.tick("core", Fault(name="hidden", path="charter/*.roster.*"))
    assert (report.problems, network.problem_keys("core")) == ([], [])
    assert stewards.get_effective_digest("core", ROSTER, CLUSTER) == load_current_roster(kay).hash


def test_compaction_does_not_change_the_audit(
    network: Network, kay: SigningSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(history, "MAX_RECENT_BYTES", 10**6)
        admit_members(kay, 10)
    before = audit(network)
    assert not list_packs(network)
    kay.compact_history(kay.load_catalog())
    assert list_versions(network) == [11, 12]
    assert audit(network) == before


def test_revoking_a_delegate_does_not_bring_back_a_removed_member_or_retired_key(
    network: Network, stewards: Stewards, kay: SigningSession
) -> None:
    """HIST-3."""
    change_member(kay, "scout", None)
    retired = MemberKey(key=network.peers["core"].signer.key, state="retired")
    change_member(kay, "core", Member(name="core", keys=(retired,)))
    expected = load_current_roster(kay).body
    kay.sign(stewards.delegation(CLUSTER, "lee"))
    admit_members(stewards.signing("lee"), 6)
    assert list_versions(network) == [4, 9, 10]
    stewards.sign(stewards.revocation(stewards.keys["lee"].key), "kay")
    assert load_current_roster(stewards.signing("ned")).body == expected
    assert_complete_history(network, 10)


def test_rosters_of_a_revoked_delegate_are_packed_and_do_not_displace_valid_ones(
    network: Network, stewards: Stewards, kay: SigningSession
) -> None:
    stewards.sign(stewards.delegation(CLUSTER, "lee"), "kay")
    write_unpacked_rosters(stewards, 10, "lee")
    stewards.sign(stewards.revocation(stewards.keys["lee"].key), "kay")
    sign_halt(kay, "*", "drill")
    assert list_versions(network) == [1, 2, 12]
    assert_complete_history(network, 12)


@pytest.mark.integration
@pytest.mark.parametrize("fault", ["kill_before", "kill_after"])
def test_kill_at_any_step_loses_nothing_and_the_next_run_finishes(
    network: Network, kay: SigningSession, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    """HIST-2."""
    admit_members(kay, 3)
    with monkeypatch.context() as patch:
        patch.setattr(history, "MAX_RECENT_BYTES", 10**6)
        admit_members(kay, 3)
    catalog = kay.load_catalog()
    for step in count(1):
        clone = network.copy()
        archive = copy.deepcopy(kay.archive)
        share = FaultyShare(clone.memory, [Fault(name=fault, at=step)])
        with suppress(Killed):
            history.compact_rosters(catalog, archive, share, CLUSTER)
        assert_complete_history(clone, 8)
        replace(kay, archive=archive, share=clone.memory).compact_history(catalog)
        assert_complete_history(clone, 8)
        assert list_versions(clone) == [7, 8]
        assert len(list_packs(clone)) == 1
        assert list(archive.open_packs(CLUSTER)) == list_packs(clone)
        if not share.injected:
            break
    assert step > 2


def test_admission_succeeds_and_keeps_rosters_if_no_pack_can_be_written(
    network: Network, kay: SigningSession
) -> None:
    kay.share = FaultyShare(network.memory, [fail_always("full", path="charter/history.*")])
    admit_members(kay, 3)
    assert isinstance(kay.history_error, ShareError)
    assert list_versions(network) == [1, 2, 3, 4, 5]


def test_full_archive_stops_compaction(
    network: Network, kay: SigningSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(history, "MAX_ARCHIVED_PACK_BYTES", 0)
    admit_members(kay, 2)
    assert isinstance(kay.history_error, HomeError)
    assert list_versions(network) == [1, 2, 3, 4]


@pytest.mark.integration
def test_stewards_who_take_turns_leave_one_pack_each(
    network: Network, stewards: Stewards, kay: SigningSession
) -> None:
    other = replace(stewards.signing("kay"), entropy=network.entropy)
    for signing in [kay, other] * 4:
        admit_members(signing, 3)
    assert len(list_packs(network)) == 2
    assert_complete_history(network, 26)


def test_slow_steward_signs_again_if_the_conflicting_roster_is_already_packed(
    network: Network, stewards: Stewards, kay: SigningSession
) -> None:
    slow = stewards.signing("kay")
    member = make_member(kay)
    delays = [4]
    slow.show = lambda _: admit_members(kay, delays.pop() if delays else 0)
    slow.retry_on_conflict(lambda: (change_member(slow, member.name, member), True))
    _, roster = get_roster_and_draft(kay, kay.load_catalog())
    assert (roster.get_member(member.name), len(roster.members)) == (member, 7)


@pytest.mark.parametrize(
    "attack", ["delete", "truncate", "rename", "drop-first", "drop-last", "edit", "insert-root"]
)
def test_audit_reports_a_damaged_history(
    network: Network, kay: SigningSession, attack: str
) -> None:
    """HIST-6, including an attacker who gives the altered pack a matching name."""
    admit_members(kay, 6)
    (path,) = list_packs(network)
    data = network.read_file(path)
    pack = decode_pack(data)
    edited = tuple(chunk.replace('"scout"', '"scoux"') for chunk in pack.chunks)
    forged: dict[str, HistoryPack] = {
        "drop-first": replace(pack, files=pack.files[1:]),
        "drop-last": replace(pack, files=pack.files[:-1]),
        "edit": replace(pack, chunks=edited),
        "insert-root": pack.add_file(network.root.data),
    }
    network.memory.remove(path)
    if attack == "truncate":
        network.memory.write(path, data[:-1])
    elif attack == "rename":
        network.memory.write(layout.pack_path(1, b""), data)
    elif attack in forged:
        data = encode_pack(forged[attack])
        network.memory.write(layout.pack_path(1, data), data)
    assert audit(network).problems
    for path in list_packs(network):
        network.memory.remove(path)
    kay.restore_missing()
    assert_complete_history(network, 8)


def test_deleting_the_current_rosters_is_reported_and_activates_no_packed_one(
    network: Network, stewards: Stewards, kay: SigningSession
) -> None:
    admit_members(kay, 4)
    for path in filter(layout.parse_roster_version, network.list_files("charter")):
        network.memory.remove(path)
    assert len(audit(network).problems) == 1
    assert stewards.signing("ned").load_catalog().get_effective(ROSTER, CLUSTER) is None
