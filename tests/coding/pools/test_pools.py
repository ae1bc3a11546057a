"""Worker pools: leases, the rights of a worker, and the removal of its traces."""

from __future__ import annotations

from typing import Any

import pytest

from peer.bus.delivery.pull import pull_outbox
from peer.coding.pools.pool_leases import MIN_SILENCE_MS
from peer.coding.pools.pool_worker import LeaseEndedError, check_lease, leave_pool
from peer.coding.pools.views import list_pools
from peer.coding.tasks.heartbeat.cadence import is_ticking_often
from peer.coding.tasks.wire.task_messages import TaskEvent
from peer.home.effective_documents import load_lease_list
from peer.home.encryption.keyring import find_cluster_key, get_writing_key
from peer.home.local_peer import LocalPeer
from peer.home.tick_report import TickReport
from peer.interfaces.views.action_items import list_action_items
from peer.membership.pending_join import JoinRefusedError
from peer.membership.stewards.delegation import revoke_key
from peer.membership.stewards.key_rotation import rotate_cluster_key
from peer.membership.stewards.squads import update_squad
from peer.membership.stewards.tickets import cancel_ticket
from peer.membership.tickets import build_request
from peer.trust.governance.admissions import get_signed_roster
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.ticket_codes import parse_code
from soma_protocol import DAY_MS, HOUR_MS, canonical
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.governance.documents import Roster
from soma_protocol.governance.pools import LeaseList
from soma_protocol.governance.verify_tickets import (
    sign_lease_list,
    verify_lease_list,
    verify_request,
)
from soma_protocol.messages import Body, Note
from soma_protocol.records import replace
from soma_registry import layout
from tests.support import homes
from tests.support.governance.stewards import reset_stewards
from tests.support.network import Network
from tests.support.pools import add_worker, create_test_pool, request_lease

TASK_ID = "a" * 26


class Team:
    """A pool of two with one worker. `core` coordinates, and `kay` is a steward's mailbox."""

    def __init__(self, *, encrypted: bool = True) -> None:
        self.network = network = Network(["core"], encrypted=encrypted)
        network.add_mailboxes("kay")
        network.roles["core"] = ("coordinator/team",)
        network.form_squad()
        self.core, self.kay = network.peers["core"], network.peers["kay"]
        self.token = create_test_pool(network, size=2, lease_ms=HOUR_MS)
        self.worker = add_worker(network, self.token)
        self.sync(self.worker)

    def sync(self, *workers: LocalPeer, after_ms: int = 1_000) -> None:
        self.network.clock.advance(after_ms)
        for peer in (*workers, self.core, self.kay):
            report = self.network.tick(peer.name)
            assert (report.problems, report.required_action) == ([], None)

    def is_admitted(self) -> bool:
        return get_authorization(self.kay).admits(self.worker.address)

    @property
    def roster(self) -> Roster:
        roster = get_signed_roster(self.kay)
        assert roster is not None
        return roster

    @property
    def lease_list(self) -> LeaseList:
        assert self.roster.pools
        lease_list = load_lease_list(self.core.home, self.roster.pools[0])
        assert lease_list is not None
        return lease_list


@pytest.fixture
def team() -> Team:
    return Team()


def test_token_carries_the_location_and_detects_damage(team: Team) -> None:
    assert parse_code(f"{team.token}\n") == team.token
    with pytest.raises(UsageError):
        parse_code(f"{team.token}.AA")


def test_worker_is_never_absorbed_and_causes_no_rotation(team: Team) -> None:
    """POOL-1."""
    rotate_cluster_key(team.network.signing)
    team.sync(team.worker)
    key = get_writing_key(team.core)
    assert key is not None
    assert find_cluster_key(team.worker, key.id) is None
    assert team.is_admitted()
    assert team.roster.get_member(team.worker.name) is None
    effective = get_authorization(team.kay).roster
    assert effective is not None
    assert effective.find_inconsistency()
    cancel_ticket(team.network.signing, "ci")
    team.sync()
    assert get_writing_key(team.core) == key


def test_worker_cannot_choose_its_name(team: Team) -> None:
    """POOL-2."""
    for name in ("core", team.worker.name):
        identity = replace(team.worker.identity, name=name)
        request = build_request(team.token, identity, team.kay.signer)
        with pytest.raises(RuleError, match=r"POOL-2|TICKET-2"):
            verify_request(request, team.roster)


@pytest.mark.parametrize("flaw", ["size", "length", "signer", "token"])
def test_reader_refuses_a_list_beyond_the_terms_of_its_pool(team: Team, flaw: str) -> None:
    """POOL-3."""
    [lease] = team.lease_list.leases
    other_code = replace(team.token, secret=bytes(16))
    forged = canonical.decode(build_request(other_code, team.worker.identity, team.worker.signer))
    forged["signed"]["ticket"] = team.lease_list.pool
    changes: dict[str, dict[str, Any]] = {
        "size": {"leases": (lease,) * 3},
        "length": {"leases": (replace(lease, until=lease.until + 1),)},
        "signer": {"coordinator": "kay", "key": team.kay.signer.key},
        "token": {"leases": (replace(lease, request=forged),)},
    }
    signer = (team.kay if flaw == "signer" else team.core).signer
    data = sign_lease_list(replace(team.lease_list, **changes[flaw]), signer)
    with pytest.raises(RuleError, match="TICKET-2" if flaw == "token" else "POOL-3"):
        verify_lease_list(data, team.roster, team.lease_list)


def test_lease_expires_by_the_readers_clock_without_a_tick(team: Team) -> None:
    """POOL-4."""
    assert team.is_admitted()
    team.network.clock.advance(HOUR_MS)
    assert not team.is_admitted()


def test_revoking_the_coordinator_ends_its_leases(team: Team) -> None:
    revoke_key(team.network.signing, team.core.signer.key, "*", "")
    team.network.tick("kay")
    assert not team.is_admitted()


def test_replayed_list_does_not_bring_a_worker_back(team: Team) -> None:
    """POOL-5."""
    old = sign_lease_list(team.lease_list, team.core.signer)
    leave_pool(team.worker)
    team.sync()
    team.network.memory.write(layout.ticket_file_path("admission", team.lease_list.pool, old), old)
    team.network.tick("kay")
    assert not team.is_admitted()


@pytest.mark.costly
@pytest.mark.parametrize("coordinator", ["core", "kay"])
def test_only_running_workers_are_renewed(team: Team, coordinator: str) -> None:
    """POOL-6, also after a change of the coordinator."""
    add_worker(team.network, team.token)
    team.sync()
    update_squad(team.network.signing, "team", [coordinator], add=True, coordinator=coordinator)
    for _ in range(7):
        team.sync(team.worker, after_ms=HOUR_MS // 3)
    assert [lease.name for lease in team.lease_list.leases] == [team.worker.name]
    assert list_pools(team.kay)[0]["workers"] == [team.worker.name]


def test_full_pool_gives_away_only_the_place_of_a_silent_worker(team: Team) -> None:
    add_worker(team.network, team.token)
    third = request_lease(team.network, team.token)
    team.sync(team.worker)
    assert check_lease(third) == "full"
    team.sync(team.worker, after_ms=MIN_SILENCE_MS)
    assert check_lease(third) == "admitted"
    assert team.is_admitted()


def test_outage_shorter_than_the_lease_ends_no_worker(team: Team) -> None:
    team.sync(after_ms=HOUR_MS // 3)
    assert team.is_admitted()


@pytest.mark.parametrize(
    "body",
    [
        Note(text="wake up"),
        *(TaskEvent(task=TASK_ID, term=9, action=action) for action in ("move", "recall")),
    ],
)
def test_receiver_refuses_items_outside_the_allowlist(
    team: Team, body: Body, monkeypatch: pytest.MonkeyPatch
) -> None:
    """POOL-7."""
    with pytest.raises(UsageError):
        team.network.send(team.worker.name, "kay", body)
    monkeypatch.setattr("peer.bus.mail.send.check_pool_mail", lambda *_: None)
    team.network.send(team.worker.name, "kay", body)
    report = team.network.tick("kay")
    assert (report.received, report.quarantined) == (0, 1)


def test_worker_cannot_publish_in_an_unencrypted_network(monkeypatch: pytest.MonkeyPatch) -> None:
    team = Team(encrypted=False)
    monkeypatch.setattr("peer.bus.mail.send.check_pool_mail", lambda *_: None)
    team.network.send(team.worker.name, "all", TaskEvent(task=TASK_ID, term=0, action="hold"))
    report = TickReport("core")
    pull_outbox(team.core, get_authorization(team.core), report, team.worker.name, None, [])
    assert (report.received, report.quarantined) == (0, 1)


def test_note_to_a_worker_is_refused_because_it_has_no_reader(team: Team) -> None:
    with pytest.raises(UsageError):
        team.network.send("kay", team.worker.name, "hello")


def test_members_publications_do_not_disturb_a_worker(team: Team) -> None:
    team.network.send("core", "all", "news")
    for _ in range(4):
        team.sync(team.worker)
    assert not list_action_items(team.worker)


@pytest.mark.parametrize("ending", ["left", "ended", "cancelled", "expired"])
def test_departed_worker_leaves_no_file_or_warning(team: Team, ending: str) -> None:
    """POOL-8."""
    network, name = team.network, team.worker.name
    network.send(name, "core", TaskEvent(task=TASK_ID, term=0, action="sync"))
    team.sync()
    assert homes.list_pending_audiences(team.core) == [team.worker.address]
    network.send(name, "kay", TaskEvent(task=TASK_ID, term=0, action="sync"))
    if ending == "left":
        leave_pool(team.worker)
    elif ending == "cancelled":
        cancel_ticket(network.signing, "ci")
    network.clock.advance({"ended": HOUR_MS, "expired": 31 * DAY_MS}.get(ending, 0))
    for peer in (team.core, team.kay):
        assert name not in str(network.tick(peer.name).problems)
        assert name not in str(list_action_items(peer))
        assert name not in homes.get_neighbours(peer)
        assert team.worker.address not in homes.list_pending_audiences(peer)
        assert not homes.list_quarantined(peer)
    assert not team.is_admitted()
    for path in network.list_files(""):
        assert name not in path
        assert name.encode() not in network.memory.read(path, 1 << 20)
    if ending != "left":
        network.tick(name)
        with pytest.raises((JoinRefusedError, LeaseEndedError)) as raised:
            check_lease(team.worker)
        assert getattr(raised.value, "reason", "ended") == ending


def test_last_receipt_of_a_departed_worker_is_not_quarantined(
    team: Team, monkeypatch: pytest.MonkeyPatch
) -> None:
    """POOL-8: a delivery can come between the end of a lease and the cleanup."""
    monkeypatch.setattr("peer.coding.pools.pool_cleanup.remove_departed_workers", lambda _: None)
    team.network.send(team.worker.name, "core", TaskEvent(task=TASK_ID, term=0, action="sync"))
    team.sync()
    team.network.tick(team.worker.name)
    leave_pool(team.worker)
    team.sync()
    assert not team.is_admitted()
    assert not homes.list_quarantined(team.core)


def test_reset_ends_a_pool(team: Team) -> None:
    """JOIN-8."""
    reset_stewards(team.network.signing)
    team.sync()
    assert not team.is_admitted()


def test_coordinator_ticks_often_only_while_it_has_workers(team: Team) -> None:
    team.core.is_resident = True
    assert is_ticking_often(team.core)
    leave_pool(team.worker)
    team.sync()
    assert not is_ticking_often(team.core)
