"""Tests with five peers for root rotation, pauses, expiry and revocation.

Documents are written to the shared folder as bytes, in any order and with any signers. The tests
then inspect each peer's effective documents, problems and quarantine.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import replace

import pytest

from peer.bus.delivery.write_heartbeat import build_heartbeat
from peer.home.storage.mail.quarantine import TRUST_DEPENDENT_RULES
from peer.membership.stewards.delegation import RootChange, sign_next_root
from peer.trust.governance import refresh
from peer.trust.governance.authorization import get_authorization
from soma_protocol import limits
from soma_protocol import peer_documents as documents
from soma_protocol.canonical import decode, encode
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.governance.trust import StewardBody
from soma_protocol.signing import sign_envelope
from soma_registry import layout
from tests.support import homes
from tests.support.governance.stewards import Stewards, get_path_and_digest, replace_fields
from tests.support.network import CLUSTER, DAY_MS, FIVE_PEERS, Killed, hide_path, make_network

COUNCIL = ("kay", "lee", "max", "ned", "ola")
CHARTER = "soma/charter/1"
ROSTER = "soma/roster/1"
DELEGATION = "soma/delegation/1"
HOUR_MS = 3_600_000


@pytest.fixture
def stewards() -> Stewards:
    return Stewards(make_network(*FIVE_PEERS))


@pytest.fixture
def council(stewards: Stewards) -> Stewards:
    """Return stewards under root 2, which names five of them."""
    stewards.rotate(COUNCIL, "kay")
    stewards.sign(stewards.charter("of the council"), "lee")
    stewards.sign(stewards.roster(), "lee")
    assert set(stewards.tick().values()) == {"idle"}
    return stewards


def get_broken_rules(stewards: Stewards, path: str) -> set[str]:
    """Return the rules under which any peer has quarantined a file."""
    network = stewards.network
    return {
        rule for name in network.peers for rule, file in network.quarantined(name) if file == path
    }


def list_peers_with_problem(stewards: Stewards, prefix: str) -> set[str]:
    """Return the peers that have a problem whose key starts with `prefix`."""
    network = stewards.network
    return {
        name
        for name in network.peers
        if any(key.startswith(prefix) for key in network.problem_keys(name))
    }


# Rotation


@pytest.mark.integration
def test_peers_follow_each_root_rotation_within_one_tick(stewards: Stewards) -> None:
    """ROOT-7, ROOT-10."""
    for names in (("kay", "lee", "max"), COUNCIL, ("lee", "max", "ned", "ola", "eve")):
        stewards.rotate(names, "kay", "lee")
        digest = stewards.sign(stewards.charter("signed alone"), names[-1])
        assert set(stewards.tick().values()) == {"idle"}
        assert stewards.is_effective_everywhere(CHARTER, "*", digest)
        assert {stewards.get_root_version(name) for name in FIVE_PEERS} == {stewards.root.version}
    by_former_steward = replace_fields(
        stewards.charter("of one who left"), version=8, prev="0" * 64
    )
    path = stewards.publish(stewards.sign_to_bytes(by_former_steward, "kay"))
    stewards.tick()
    assert get_broken_rules(stewards, path) == {"AUTH-4"}


@pytest.mark.integration
def test_peers_follow_root_chain_that_arrives_out_of_order(stewards: Stewards) -> None:
    """ROOT-7, AUTH-20."""
    paths = [
        stewards.rotate(names, *signers)
        for names, signers in (
            (("lee",), ("kay", "lee")),
            (("max",), ("lee", "max")),
            (("ned",), ("max", "ned")),
        )
    ]
    documents = [stewards.network.read_file(path) for path in paths]
    for path in paths:
        stewards.network.memory.remove(path)
    for index in (2, 0, 1):
        stewards.network.memory.write(paths[index], documents[index])
        stewards.tick()
    assert {stewards.get_root_version(name) for name in FIVE_PEERS} == {4}
    assert set(stewards.tick().values()) == {"idle"}


@pytest.mark.integration
def test_newcomer_verifies_every_root_version_after_a_peer_restores_the_deleted_files(
    council: Stewards,
) -> None:
    """ROOT-2, AUTH-9."""
    network = council.network
    council.rotate(("lee", "max", "ned"), "lee")
    council.sign(council.charter("the newest"), "lee")
    council.sign(council.roster(), "lee")
    council.tick()
    network.add_peer("late")
    digest = council.sign(council.roster("late"), "lee")
    for path in [path for path in network.list_files("charter") if ".root." in path]:
        network.memory.remove(path)
    network.tick("core")
    assert len([path for path in network.list_files("charter") if ".root." in path]) == 3
    assert network.tick("late").state == "idle"
    assert council.get_root_version("late") == 3
    assert council.get_effective_digest("late", ROSTER, CLUSTER) == digest


@pytest.mark.parametrize("first", [0, 1])
def test_peer_keeps_first_seen_of_two_conflicting_roots(stewards: Stewards, first: int) -> None:
    """A peer that sees both at once takes the lower hash (ROOT-12)."""
    network = stewards.network
    conflicting = [
        stewards.sign_to_bytes(stewards.next_root(names), "kay", *names)
        for names in (("lee",), ("max",))
    ]
    paths = [get_path_and_digest(data) for data in conflicting]
    stewards.publish(conflicting[first])
    for name in ("core", "librarian"):
        network.tick(name)
    stewards.publish(conflicting[1 - first])
    network.clock.advance(HOUR_MS)
    for name in ("core", "librarian"):
        network.tick(name)
        assert stewards.get_effective_digest(name, "soma/root/1") == paths[first][1]
        assert f"conflicting_root:{paths[1 - first][1]}" in network.problem_keys(name)
        assert ("ROOT-7", paths[1 - first][0]) in network.quarantined(name)
    late = network.copy().peers["warden"]
    network.peers["warden"] = late
    late.raw_share = network.memory
    network.tick("warden")
    lower = min(digest for _, digest in paths)
    assert stewards.get_effective_digest("warden", "soma/root/1") == lower
    higher = max(digest for _, digest in paths)
    assert f"conflicting_root:{higher}" in network.problem_keys("warden")


@pytest.mark.integration
def test_fork_signed_with_former_root_key_is_rejected_and_reported(council: Stewards) -> None:
    """ROOT-12, ROOT-7."""
    stale = Stewards(council.network)
    path = stale.rotate(("eve",), "kay", "eve")
    later = stale.rotate(("eve",), "eve")
    forged_charter = stale.publish(stale.sign_to_bytes(stale.charter("obey eve"), "eve"))
    before = council.get_effective_digest("core")
    council.tick()
    assert {council.get_root_version(name) for name in FIVE_PEERS} == {2}
    assert council.is_effective_everywhere(CHARTER, "*", before or "")
    assert get_broken_rules(council, path) == {"ROOT-7"}
    assert get_broken_rules(council, later) == {"ROOT-8"}
    assert get_broken_rules(council, forged_charter) == {"AUTH-4"}
    assert list_peers_with_problem(council, "conflicting_root:") == set(FIVE_PEERS)


@pytest.mark.integration
@pytest.mark.parametrize("kind", ["charter", "roster"])
def test_removing_stolen_key_undoes_its_document_with_maximum_version_number(
    stewards: Stewards, kind: str
) -> None:
    """A stolen key signs version 2^53-1; after its removal, lower versions count again.

    See AUTH-17.
    """
    type_, scope = (CHARTER, "*") if kind == "charter" else (ROSTER, CLUSTER)
    version = {"version": limits.int_abs_max, "prev": "0" * 64}
    before = stewards.next_version_fields(type_, scope)
    evil = stewards.charter("obey") if kind == "charter" else stewards.roster(without="smith")
    path = stewards.publish(stewards.sign_to_bytes(replace_fields(evil, **version), "kay"))
    states = stewards.tick()
    assert stewards.is_effective_everywhere(
        type_, scope, get_path_and_digest(stewards.network.read_file(path))[1]
    )
    assert (states["smith"] == "paused") == (kind == "roster")
    stewards.rotate(("lee",), "kay", "lee")
    good = stewards.charter("ours") if kind == "charter" else stewards.roster()
    digest = stewards.sign(replace_fields(good, **before), "lee")
    stewards.sign(stewards.roster() if kind == "charter" else stewards.charter(), "lee")
    assert set(stewards.tick().values()) == {"idle"}
    assert stewards.is_effective_everywhere(type_, scope, digest)
    stewards.tick()
    assert list_peers_with_problem(stewards, "withheld_document:") == set()


def test_root_with_a_threshold_is_refused_by_peers_and_stops_stewards(stewards: Stewards) -> None:
    """Otherwise a steward would go on signing alone under the previous root (AUTH-16)."""
    root = stewards.next_root(("kay", "lee"))
    root = replace(root, roles=tuple(replace(role, threshold=2) for role in root.roles))
    path = stewards.publish(stewards.sign_to_bytes(root, "kay", "lee"))
    stewards.tick()
    assert get_broken_rules(stewards, path) == {"AUTH-16"}
    with pytest.raises(HumanNeededError):
        stewards.signing("kay").sign(stewards.charter())


# Copies and archives


def test_steward_archive_preserves_documents_deleted_from_shared_folder(council: Stewards) -> None:
    """AUTH-7."""
    signing = council.signing("lee")
    before = signing.load_catalog()
    signing.archive_effective(before)
    for path in council.network.list_files("charter"):
        council.network.memory.remove(path)
    assert signing.load_catalog().effective.newest == before.effective.newest


def test_new_root_keeps_expiry_date_by_default_and_removes_neither_a_stranger_nor_its_signer(
    stewards: Stewards,
) -> None:
    """ROOT-6, ROOT-11."""
    signing = stewards.network.signing
    end = stewards.network.clock.wall_ms() + 365 * DAY_MS
    added = {"lee": stewards.keys["lee"].key}
    for change, until in (
        (RootChange(until=end), end),
        (RootChange(add=added), end),
        (RootChange(until=0), None),
    ):
        assert sign_next_root(signing, change).until == until
    for wrong in (RootChange(remove=["max"]), RootChange(remove=["kay"])):
        with pytest.raises(UsageError):
            sign_next_root(signing, wrong)


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(4))
def test_peers_pick_same_copy_of_a_charter_that_two_stewards_signed_separately(
    council: Stewards, seed: int
) -> None:
    """AUTH-17."""
    rng = random.Random(seed)
    network = council.network
    body = council.charter("two forms")
    copies = [council.sign_to_bytes(body, signer) for signer in ("kay", "lee")]
    path, digest = get_path_and_digest(copies[0])
    for _ in range(6):
        network.memory.write(path, rng.choice(copies))
        network.tick(rng.choice(FIVE_PEERS))
    for data in copies:  # Make sure that each copy is seen.
        network.memory.write(path, data)
        network.tick(rng.choice(FIVE_PEERS))
    assert network.run_until_idle()
    assert network.read_file(path) == min(copies)
    for name in FIVE_PEERS:
        stored = homes.get_documents(network.peers[name]).get(digest)
        assert stored is not None
        assert stored.data == min(copies)


# Re-evaluation


@pytest.mark.costly
def test_quarantined_document_is_accepted_once_its_signer_is_authorized(stewards: Stewards) -> None:
    """AUTH-20."""
    charter = stewards.sign_to_bytes(stewards.charter("of eve", "eu"), "eve")
    path = stewards.publish(charter)
    stewards.tick()
    assert get_broken_rules(stewards, path) == {"AUTH-4"}
    stewards.sign(stewards.delegation("eu", "eve"), "kay")
    stewards.tick()
    assert stewards.is_effective_everywhere(CHARTER, "eu", get_path_and_digest(charter)[1])
    assert get_broken_rules(stewards, path) == set()
    later = stewards.next_root(("lee", "max"))
    early = replace_fields(stewards.charter("of max"), prev="0" * 64)
    early_path = stewards.publish(stewards.sign_to_bytes(early, "max"))
    stewards.tick()
    assert get_broken_rules(stewards, early_path) == {"AUTH-4"}
    stewards.publish(stewards.sign_to_bytes(later, "kay", "lee"))
    stewards.tick()
    assert stewards.is_effective_everywhere(
        CHARTER, "*", get_path_and_digest(stewards.network.read_file(early_path))[1]
    )


@pytest.mark.parametrize("step", range(1, 12))
def test_crash_while_storing_new_root_still_rechecks_quarantined_documents(step: int) -> None:
    """AUTH-20."""
    stewards = Stewards(make_network(*FIVE_PEERS).copy(homes.CrashingDatabase))
    early = stewards.sign_to_bytes(replace_fields(stewards.charter("of max"), prev="0" * 64), "max")
    path = stewards.publish(early)
    stewards.tick()
    assert get_broken_rules(stewards, path) == {"AUTH-4"}
    stewards.rotate(("max",), "kay", "max")
    database = homes.schedule_crash(stewards.network.peers["core"], step)
    try:
        stewards.network.tick("core")
    except Killed:
        database.crash_at = 0
        stewards.network.restart("core")
    stewards.tick()
    assert stewards.is_effective_everywhere(CHARTER, "*", get_path_and_digest(early)[1])
    assert "AUTH-4" in TRUST_DEPENDENT_RULES


# Halts and pauses


def test_resume_becomes_invalid_when_its_signer_leaves_the_root(stewards: Stewards) -> None:
    """HALT-1."""
    stewards.rotate(("kay", "lee"), "kay")
    halt = stewards.sign(stewards.order("halt"), "kay")
    stewards.sign(stewards.order("resume", lifts=(halt,)), "lee")
    assert set(stewards.tick().values()) == {"idle"}
    stewards.rotate(("kay",), "kay")
    assert set(stewards.tick().values()) == {"paused"}
    late = stewards.publish(stewards.sign_to_bytes(stewards.order("resume", lifts=(halt,)), "lee"))
    assert set(stewards.tick().values()) == {"paused"}
    assert get_broken_rules(stewards, late) == {"AUTH-4"}
    stewards.sign(stewards.order("resume", lifts=(halt,)), "kay")
    stewards.sign(stewards.charter(), "kay")
    assert set(stewards.tick().values()) == {"idle"}


def test_peers_restore_removed_stewards_deleted_order_only_if_it_is_an_active_halt(
    stewards: Stewards,
) -> None:
    """A steward must be able to find the halt in order to lift it (AUTH-9)."""
    halt, other = (
        stewards.publish(stewards.sign_to_bytes(body, "kay"))
        for body in (stewards.order("halt"), stewards.order("resume", lifts=("0" * 64,)))
    )
    stewards.tick()
    stewards.rotate(("lee",), "kay", "lee")
    stewards.tick()
    for path in (halt, other):
        stewards.network.memory.remove(path)
    stewards.tick()
    assert stewards.network.list_files("orders") == [halt]


def test_resume_becomes_invalid_when_delegated_signer_is_revoked(stewards: Stewards) -> None:
    """HALT-1, AUTH-19."""
    stewards.sign(stewards.delegation("eu", "eve"), "kay")
    halt = stewards.sign(stewards.order("halt", "eu"), "kay")
    stewards.sign(stewards.order("resume", "eu", lifts=(halt,)), "eve")
    assert set(stewards.tick().values()) == {"idle"}
    stewards.sign(stewards.revocation(stewards.keys["eve"].key), "kay")
    assert set(stewards.tick().values()) == {"paused"}


@pytest.mark.integration
def test_pause_ends_after_its_duration_or_on_resume(stewards: Stewards) -> None:
    """HALT-10."""
    stewards.sign(stewards.order("pause", duration_ms=HOUR_MS), "kay")
    states = [set(stewards.tick(10).values()) for _ in range(8)]
    assert states == [{"paused"}] * 6 + [{"idle"}] * 2
    pause = stewards.sign(stewards.order("pause", duration_ms=HOUR_MS), "kay")
    assert set(stewards.tick().values()) == {"paused"}
    stewards.sign(stewards.order("resume", lifts=(pause,)), "kay")
    assert set(stewards.tick().values()) == {"idle"}


def test_pause_starts_when_each_peer_first_sees_it(stewards: Stewards) -> None:
    """HALT-10."""
    network = stewards.network
    stewards.sign(stewards.order("pause", duration_ms=HOUR_MS, at=1), "kay")
    assert network.tick("core").state == "paused"
    network.clock.advance(HOUR_MS)
    assert network.tick("core").state == "idle"
    assert network.tick("scout").state == "paused"
    network.clock.advance(HOUR_MS - 1)
    assert network.tick("scout").state == "paused"
    network.clock.advance(1)
    assert network.tick("scout").state == "idle"


@pytest.mark.costly
@pytest.mark.parametrize("jump", [365 * DAY_MS, -365 * DAY_MS, 0])
def test_pause_duration_is_unaffected_by_restarts_and_clock_jumps(
    stewards: Stewards, jump: int
) -> None:
    """HALT-10."""
    network = stewards.network
    stewards.sign(stewards.order("pause", duration_ms=10 * HOUR_MS), "kay")
    stewards.tick()
    network.clock.shift_wall_clock(jump)
    network.restart("core")
    assert network.tick("core").state == "paused"
    network.clock.advance(9 * HOUR_MS)
    network.restart("core")
    assert network.tick("core").state == "paused"
    network.clock.shift_wall_clock(-jump)
    network.clock.advance(HOUR_MS)
    assert network.tick("core").state == "idle"


@pytest.mark.integration
def test_downtime_counts_towards_pause_for_at_most_seven_days(stewards: Stewards) -> None:
    """HALT-10, AGE-1."""
    network = stewards.network
    stewards.sign(stewards.order("pause", duration_ms=8 * DAY_MS), "kay")
    stewards.tick()
    network.clock.reboot(100 * DAY_MS)
    assert network.tick("core").state == "paused"
    network.clock.advance(DAY_MS)
    assert network.tick("core").state == "idle"


# Expiry


@pytest.mark.integration
def test_root_warns_before_expiry_and_afterwards_permits_only_halts_and_a_new_root(
    stewards: Stewards,
) -> None:
    """The warning comes 30 days before the expiry, and the grace period lasts 48 hours.

    See ROOT-11.
    """
    network = stewards.network
    end = network.clock.wall_ms() + 40 * DAY_MS
    stewards.rotate(("kay",), "kay", until=end)
    digest = stewards.sign(stewards.charter("in time"), "kay")
    stewards.tick()
    assert list_peers_with_problem(stewards, "root_expiry:") == set()
    network.clock.advance(11 * DAY_MS)
    stewards.tick()
    assert list_peers_with_problem(stewards, "root_expiry:") == set(FIVE_PEERS)
    network.clock.advance(end + 48 * HOUR_MS - network.clock.wall_ms() - 30 * 60_000)
    digest = stewards.sign(stewards.charter("within the grace"), "kay")
    assert set(stewards.tick().values()) == {"idle"}
    assert stewards.is_effective_everywhere(CHARTER, "*", digest)
    network.clock.advance(HOUR_MS)
    late = stewards.publish(stewards.sign_to_bytes(stewards.charter("too late"), "kay"))
    assert set(stewards.tick().values()) == {"idle"}  # Effective documents stay effective.
    assert stewards.is_effective_everywhere(CHARTER, "*", digest)
    assert get_broken_rules(stewards, late) == {"ROOT-11"}
    network.clock.shift_wall_clock(-50 * DAY_MS)  # The home remembers the later time.
    assert set(stewards.tick().values()) == {"idle"}
    assert stewards.is_effective_everywhere(CHARTER, "*", digest)
    network.clock.shift_wall_clock(50 * DAY_MS)
    halt = stewards.sign(stewards.order("halt"), "kay")
    assert set(stewards.tick().values()) == {"paused"}
    lifted = stewards.publish(
        stewards.sign_to_bytes(stewards.order("resume", lifts=(halt,)), "kay")
    )
    assert set(stewards.tick().values()) == {"paused"}
    assert get_broken_rules(stewards, lifted) == {"ROOT-11"}
    stewards.rotate(("kay",), "kay", until=None)
    assert set(stewards.tick().values()) == {"idle"}
    assert get_broken_rules(stewards, late) == set()


@pytest.mark.costly
def test_delegation_expires_48_hours_after_its_end_time(stewards: Stewards) -> None:
    """AUTH-18."""
    network = stewards.network
    end = network.clock.wall_ms() + DAY_MS
    stewards.sign(stewards.delegation("eu", "eve", until=end), "kay")
    digest = stewards.sign(stewards.charter("in time", "eu"), "eve")
    stewards.tick()
    assert stewards.is_effective_everywhere(CHARTER, "eu", digest)
    network.clock.advance(3 * DAY_MS)
    late = stewards.publish(stewards.sign_to_bytes(stewards.charter("late", "eu"), "eve"))
    network.clock.shift_wall_clock(-2 * DAY_MS - HOUR_MS)
    assert get_broken_rules(stewards, late) == set()
    stewards.tick()
    network.clock.shift_wall_clock(2 * DAY_MS + HOUR_MS)
    other = stewards.publish(
        stewards.sign_to_bytes(stewards.charter("later", "eu", version=3), "eve")
    )
    stewards.tick()
    assert get_broken_rules(stewards, other) == {"AUTH-4"}


# Revocation


@pytest.mark.costly
def test_unread_pages_of_revoked_member_are_quarantined(stewards: Stewards) -> None:
    """AUTH-19."""
    network = stewards.network
    smith = network.peers["smith"]
    network.send("smith", "scout", "before")
    network.send("smith", "core", "read in time")
    network.tick("core")
    stewards.sign(stewards.revocation(smith.signer.key, f"smith@{CLUSTER}"), "kay")
    states = stewards.tick()
    assert states.pop("smith") == "paused"
    assert set(states.values()) == {"idle"}
    assert network.processed("scout") == []
    assert network.processed("core") == ["smith: read in time"]
    assert "PAGE-12" in network.quarantine_rules("scout")
    name, data, _ = network.forge_page("smith", "warden", ["after"])
    network.put_in_inbox("warden", name, data)
    stewards.tick()
    assert network.processed("warden") == []
    # A later roster does not undo the revocation.
    stewards.sign(stewards.roster(), "kay")
    assert stewards.tick()["smith"] == "paused"


def test_revoked_stewards_charter_yields_to_lower_valid_version(stewards: Stewards) -> None:
    """AUTH-19, AUTH-17."""
    stewards.sign(stewards.delegation("eu", "eve"), "kay")
    first = stewards.sign(stewards.charter("ours", "eu"), "kay")
    evil = replace_fields(stewards.charter("obey", "eu"), version=limits.int_abs_max, prev="0" * 64)
    path = stewards.publish(stewards.sign_to_bytes(evil, "eve"))
    stewards.tick()
    assert stewards.is_effective_everywhere(
        CHARTER, "eu", get_path_and_digest(stewards.network.read_file(path))[1]
    )
    stewards.sign(stewards.revocation(stewards.keys["eve"].key), "kay")
    stewards.tick()
    assert stewards.is_effective_everywhere(CHARTER, "eu", first)


@pytest.mark.integration
def test_effective_documents_are_independent_of_arrival_order(stewards: Stewards) -> None:
    """AUTH-17, AUTH-20."""
    documents = [
        stewards.sign_to_bytes(stewards.next_root(("kay", "lee")), "kay", "lee"),
        stewards.sign_to_bytes(stewards.delegation("eu", "eve"), "kay"),
        stewards.sign_to_bytes(stewards.delegation(CLUSTER, "fay", version=1), "kay"),
        stewards.sign_to_bytes(
            stewards.delegation(CLUSTER, "max", version=2, prev="0" * 64), "eve"
        ),
        stewards.sign_to_bytes(stewards.charter("of kay", CLUSTER), "kay"),
        stewards.sign_to_bytes(
            stewards.charter("of max", CLUSTER, version=2, prev="0" * 64), "max"
        ),
        stewards.sign_to_bytes(stewards.charter("of lee", "eu", version=5, prev="0" * 64), "lee"),
    ]
    answers = set()
    for seed in range(8):
        alone = Stewards(make_network(*FIVE_PEERS))
        rng = random.Random(seed)
        for data in rng.sample(documents, len(documents)):
            alone.publish(data)
            alone.network.clock.advance(60_000)
            alone.network.tick("core")
        answers.add(
            (
                alone.get_effective_digest("core", CHARTER, CLUSTER),
                alone.get_effective_digest("core", CHARTER, "eu"),
                alone.get_effective_digest("core", DELEGATION, CLUSTER),
                alone.get_root_version("core"),
            )
        )
    # A delegate cannot delegate, so the documents that rest on eve's signature have no effect.
    expected = [get_path_and_digest(documents[index])[1] for index in (4, 6, 2)]
    assert answers == {(*expected, 2)}


# Freeze attacks


@pytest.mark.parametrize("kind", ["root", "charter", "roster", "delegation", "revocation"])
def test_withheld_document_of_each_type_is_reported_within_one_tick(
    stewards: Stewards, kind: str
) -> None:
    """AUTH-11, HEALTH-7."""
    network = stewards.network
    bodies: dict[str, Callable[[], StewardBody]] = {
        "charter": lambda: stewards.charter("newer"),
        "roster": stewards.roster,
        "delegation": lambda: stewards.delegation("eu", "eve"),
        "revocation": lambda: stewards.revocation(stewards.keys["fay"].key),
    }
    if kind == "root":
        path = stewards.rotate(("lee",), "kay", "lee")
    else:
        path = stewards.publish(stewards.sign_to_bytes(bodies[kind](), "kay"))
    _, digest = get_path_and_digest(network.read_file(path))
    network.clock.advance(60_000)
    assert network.tick("core").state == "idle"
    report = network.tick("warden", hide_path(path))
    assert report.state == "idle"
    assert f"withheld_document:{digest}" in network.problem_keys("warden")
    [line] = [line for line in report.problems if path in line]
    assert " core" in line
    assert {row["state"] for row in report.peers} == {"unknown"}
    network.clock.advance(60_000)
    report = network.tick("warden")
    assert f"withheld_document:{digest}" not in network.problem_keys("warden")
    assert digest in homes.get_documents(network.peers["warden"])


@pytest.mark.integration
def test_pause_caused_by_announcing_a_nonexistent_order_ends_when_signer_is_removed(
    stewards: Stewards,
) -> None:
    """HEAD-2, HALT-7."""
    network = stewards.network
    stewards.rotate(("kay", "lee"), "kay", "lee")
    stewards.tick()
    fields = {
        "network": network.network,
        "document_type": "soma/order/1",
        "scope": "*",
        "number": 0,
    }
    value = sign_envelope("soma/head/1", fields | {"hash": "a" * 64}, [stewards.keys["lee"]])
    core = network.peers["core"]
    heartbeat = replace(build_heartbeat(core, "idle", 99, False), heads=(decode(value),))
    network.memory.write(
        layout.heartbeat_path("core"), documents.sign_peer_document(heartbeat, core.signer)
    )
    assert network.tick("scout").state == "paused"
    assert network.problem_keys("scout") == [f"withheld_document:{'a' * 64}"]
    stewards.rotate(("kay",), "kay")
    network.clock.advance(60_000)
    assert network.tick("scout").state == "idle"
    assert network.problem_keys("scout") == []


@pytest.mark.parametrize("damage", ["garbage", "gone", "torn"])
def test_corrupting_or_deleting_steward_documents_changes_no_peer_state(
    stewards: Stewards, damage: str
) -> None:
    """AUTH-7."""
    network = stewards.network
    stewards.sign(stewards.delegation("eu", "eve"), "kay")
    stewards.sign(stewards.order("halt", f"smith@{CLUSTER}"), "eve")
    before = stewards.tick()
    assert before == dict.fromkeys(FIVE_PEERS, "idle") | {"smith": "paused"}
    names = [path for folder in ("charter", "orders") for path in network.list_files(folder)]
    effective = {path for path in names if not path.startswith("charter/1.roster.")}
    for path in names:
        data = network.read_file(path)
        network.memory.remove(path)
        if damage != "gone":
            network.memory.write(path, b"\x00garbage" if damage == "garbage" else data[:-40])
    if damage == "garbage":
        for index in range(20):
            network.memory.write(f"orders/{index:016x}.json", encode({"signed": index}))
            network.memory.write(f"charter/{index + 1}.root.{index:08x}.json", b"{}")
    for _ in range(3):
        assert stewards.tick() == before
    after = [path for folder in ("charter", "orders") for path in network.list_files(folder)]
    assert effective <= set(after)
    if damage == "garbage":
        assert get_broken_rules(stewards, f"orders/{3:016x}.json") == {"ENV-2"}
        assert get_broken_rules(stewards, f"charter/4.root.{3:08x}.json") == {"ENV-2"}


def test_several_hidden_root_versions_are_detected_from_another_peers_heartbeat(
    stewards: Stewards,
) -> None:
    """AUTH-11, HB-7."""
    network = stewards.network
    paths = [
        stewards.rotate((after,), before, after)
        for before, after in (("kay", "lee"), ("lee", "max"), ("max", "ned"))
    ]
    stewards.sign(stewards.roster(), "ned")
    network.clock.advance(60_000)
    assert network.tick("core").state == "idle"
    report = network.tick("warden", *(hide_path(path) for path in paths))
    assert any(paths[0] in line and " core" in line for line in report.problems)
    network.clock.advance(60_000)
    assert network.tick("warden").state == "idle"
    assert network.problem_keys("warden") == []
    assert stewards.get_root_version("warden") == 4


@pytest.mark.integration
def test_heartbeat_stays_within_size_limit_with_many_orders(stewards: Stewards) -> None:
    """HB-7."""
    network = stewards.network
    stewards.rotate(("kay",), "kay")
    roster = stewards.sign(stewards.roster(), "kay")
    for _ in range(200):
        stewards.sign(stewards.order("halt", "us"), "kay")
    last_halt = stewards.sign(stewards.order("halt", f"smith@{CLUSTER}"), "kay")
    assert set(stewards.tick().values()) == {"idle", "paused"}
    hashes = {head["signed"]["hash"] for head in network.read_heartbeat("core")["heads"]}
    assert {roster, stewards.hash} <= hashes
    assert len(hashes) > 20
    assert last_halt in homes.get_documents(network.peers["core"])


def test_root_that_another_process_has_just_stored_is_not_quarantined(stewards: Stewards) -> None:
    data = stewards.sign_to_bytes(stewards.next_root(("lee",)), "kay", "lee")
    path = stewards.publish(data)
    stewards.network.tick("core")
    core = stewards.network.peers["core"]
    refresh._ingest_bytes(core, get_authorization(core).trust, path, data)
    assert not stewards.network.quarantined("core")
