"""Tickets: their single use, and their admissions under a hostile folder, joiner or admitter."""

from __future__ import annotations

from contextlib import suppress
from itertools import pairwise
from typing import Any

import pytest

from peer.home.effective_documents import load_admissions
from peer.home.encryption.keyring import find_cluster_key, get_writing_key
from peer.home.local_peer import LocalPeer
from peer.interfaces.operations.member.revoke import list_names_to_review
from peer.membership.admitter import admit_joiners
from peer.membership.stewards.admission import absorb_admissions, link_cluster
from peer.membership.stewards.delegation import revoke_key
from peer.membership.stewards.key_rotation import rotate_cluster_key
from peer.membership.stewards.squads import update_squad
from peer.membership.stewards.tickets import cancel_ticket, issue_ticket
from peer.membership.tickets import build_request, get_ticket_status, publish_request
from peer.trust.governance import refresh
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.remote_members import publish_remote_rosters
from peer.trust.governance.ticket_codes import TicketCode
from soma_protocol import DAY_MS, canonical, wire
from soma_protocol.errors import HumanNeededError, ShareError, UsageError
from soma_protocol.file_encryption import FileKey
from soma_protocol.governance.documents import PoolTerms, Revocation, Roster
from soma_protocol.governance.remote_roster import (
    can_replace_chain,
    split_roster_chain,
    verify_roster_chain,
)
from soma_protocol.governance.tickets import JOIN_REQUEST, Admission
from soma_protocol.governance.trust import find_authorization_error
from soma_protocol.governance.verify import sign_document, verify_document
from soma_protocol.governance.verify_tickets import sign_admission
from soma_protocol.records import replace
from soma_protocol.signing import Signer, root_fingerprint, sign_envelope
from soma_registry import layout, peer_folder, ticket_files
from tests.support.governance.rosters import load_current_roster
from tests.support.governance.stewards import reset_stewards
from tests.support.network import Network, fail_always, get_document_path

STRANGER = Signer(bytes(range(32)))


class Invitation:
    """An encrypted network in which `core` may admit `ann`, and `scout` looks on."""

    def __init__(self) -> None:
        self.network = Network(encrypted=True)
        self.signing = self.network.signing
        self.network.tick("core")
        self.code = self.invite()

    def invite(self, **options: Any) -> TicketCode:
        return issue_ticket(self.signing, "ann", DAY_MS, admitter="core", **options)

    def build_request(self) -> tuple[LocalPeer, bytes]:
        self.network.holders["ann"] = self.network.holders.get("ann", 0) + 1  # Gives a new key.
        joiner = self.network.add_peer("ann")
        return joiner, build_request(self.code, joiner.identity, joiner.signer)

    def request(self) -> LocalPeer:
        joiner, data = self.build_request()
        publish_request(self.network.memory, data)
        return joiner

    def admit(self) -> list[str]:
        return [joiner.key for joiner in admit_joiners(self.network.peers["core"])]

    def join(self) -> LocalPeer:
        joiner = self.request()
        assert self.admit() == [joiner.signer.key]
        return joiner

    def refresh(self, reader: str | LocalPeer = "scout") -> LocalPeer:
        peer = self.network.peers[reader] if isinstance(reader, str) else reader
        refresh.read_shared_documents(peer)
        return peer

    def get_roster(self, reader: str = "scout") -> Roster:
        roster = get_authorization(self.refresh(reader)).roster
        assert roster is not None
        return roster

    def is_member(self, reader: str = "scout") -> bool:
        return "ann" in get_authorization(self.refresh(reader)).active_members

    def get_state(self, joiner: LocalPeer) -> str:
        return get_ticket_status(self.refresh(joiner), self.code.signer.key).state

    def get_key(self, reader: str | LocalPeer = "scout") -> FileKey | None:
        return get_writing_key(self.refresh(reader))

    def assert_locked_out(self, joiner: LocalPeer) -> None:
        key = self.get_key()
        assert key is not None
        assert not self.is_member()
        assert find_cluster_key(self.refresh(joiner), key.id) is None

    def hide_files(self) -> dict[str, bytes]:
        paths = self.network.list_files(layout.CHARTER)
        hidden = {
            path: self.network.read_file(path)
            for path in paths
            if layout.is_ticket_file(path.rpartition("/")[2])
        }
        for path in hidden:
            self.network.memory.remove(path)
        return hidden

    def write_files(self, files: dict[str, bytes]) -> None:
        for path, data in files.items():
            self.network.memory.write(path, data)

    def forge_admission(self, request: bytes, signer: str = "core", **fields: Any) -> None:
        key = self.network.peers[signer].signer
        admission = Admission(request=canonical.decode(request), at=0, key=key.key)
        data = sign_admission(replace(admission, **fields), key)
        self.write_files({layout.ticket_file_path("admission", self.code.signer.key, data): data})


@pytest.fixture
def invitation() -> Invitation:
    return Invitation()


def sign_again(request: bytes, *signers: Signer, **fields: Any) -> bytes:
    return sign_envelope(JOIN_REQUEST, canonical.decode(request)["signed"] | fields, signers)


def test_one_of_two_simultaneous_joiners_becomes_a_member(invitation: Invitation) -> None:
    """TICKET-4, TICKET-5, TICKET-7."""
    joiners = [invitation.request(), invitation.request()]
    assert not invitation.is_member()
    invitation.network.tick("core")
    winner, loser = sorted(joiners, key=invitation.get_state)
    key = invitation.get_key()
    assert key is not None
    for _ in ("before absorption", "after it"):
        assert invitation.admit() == []
        assert (invitation.get_state(winner), invitation.get_state(loser)) == ("admitted", "used")
        assert (invitation.get_key(winner), invitation.get_key(loser)) == (key, None)
        assert invitation.is_member()
        absorb_admissions(invitation.signing)
    assert invitation.code.signer.key.encode() not in load_current_roster(invitation.signing).data


def test_admitted_peer_exchanges_mail_with_a_third_member(invitation: Invitation) -> None:
    network = invitation.network
    invitation.join()
    network.run_rounds(1)
    network.send("ann", "scout", "hello")
    network.send("scout", "ann", "welcome")
    network.run_rounds(1)
    assert [len(network.processed(name)) for name in ("ann", "scout")] == [1, 1]
    assert not any(map(network.quarantined, network.peers))


@pytest.mark.parametrize(
    "event", ["expired", "clock set back", "cancelled", "cancellation hidden", "replaced", "epoch"]
)
def test_closed_ticket_admits_no_peer(invitation: Invitation, event: str) -> None:
    """TICKET-5."""
    network = invitation.network
    invitation.refresh("core")
    if event in ("expired", "clock set back"):
        network.clock.advance(2 * DAY_MS)
    if event == "clock set back":
        network.tick("core")
        network.clock.shift_wall_clock(-2 * DAY_MS)
    if event.startswith("cancel"):
        assert cancel_ticket(invitation.signing, "ann")
    if event == "cancellation hidden":
        network.tick("scout")
        network.memory.remove(get_document_path(load_current_roster(invitation.signing)))
        network.tick("core")
    if event == "replaced":
        invitation.invite()
    if event == "epoch":
        network.repair("core")
    joiner = invitation.request()
    assert invitation.admit() == []
    invitation.assert_locked_out(joiner)


@pytest.mark.parametrize(
    "defect", ["no code", "no key", "name", "cluster", "network", "weak", "copied", "listed"]
)
def test_invalid_request_does_not_use_up_the_ticket(invitation: Invitation, defect: str) -> None:
    """TICKET-2, TICKET-5."""
    joiner, request = invitation.build_request()
    code, scout = invitation.code.signer, invitation.network.peers["scout"].signer
    both = (code, joiner.signer)
    requests = {
        "no code": sign_again(request, STRANGER, joiner.signer),
        "no key": sign_again(request, code, key=code.key),
        "name": sign_again(request, *both, name="bob"),
        "cluster": sign_again(request, *both, cluster="other"),
        "network": sign_again(request, *both, network="0" * 64),
        "weak": sign_again(request, *both, encryption=canonical.encode_base64(bytes(32))),
        "copied": sign_again(request, *both, encryption=invitation.network.encryption[scout.key]),
        "listed": sign_again(request, code, scout, key=scout.key),
    }
    publish_request(invitation.network.memory, requests[defect])
    assert invitation.admit() == []
    invitation.join()


def test_joiner_cannot_take_the_key_of_another_ticket(invitation: Invitation) -> None:
    """TICKET-4: the next roster would list that key twice, and could not be signed."""
    other = issue_ticket(invitation.signing, "bob", DAY_MS, admitter="core")
    _, request = invitation.build_request()
    invitation.forge_admission(
        sign_again(request, invitation.code.signer, other.signer, key=other.signer.key)
    )
    rotate_cluster_key(invitation.signing)
    assert not invitation.is_member()


@pytest.mark.parametrize(
    "defect", ["no code", "no key", "other member", "claimed key", "late", "malformed"]
)
def test_forged_admission_is_quarantined(invitation: Invitation, defect: str) -> None:
    """TICKET-2, TICKET-3."""
    joiner, request = invitation.build_request()
    core_key = invitation.network.peers["core"].signer.key
    forgeries: dict[str, dict[str, Any]] = {
        "no code": {"request": sign_again(request, STRANGER, joiner.signer)},
        "no key": {"request": sign_again(request, invitation.code.signer, STRANGER)},
        "other member": {"signer": "scout"},
        "claimed key": {"signer": "scout", "key": core_key},
        "late": {"at": invitation.code.expires_ms},
        "malformed": {"request": b'{"signed":1}'},
    }
    invitation.forge_admission(**{"request": request, **forgeries[defect]})
    absorb_admissions(invitation.signing)
    assert not invitation.is_member()
    assert len(invitation.network.quarantined("scout")) == 1


def test_decision_survives_a_failure_to_publish_it(invitation: Invitation) -> None:
    """TICKET-5."""
    first = invitation.request()
    with (
        invitation.network.inject_faults("core", fail_always("unavailable", "place")),
        suppress(ShareError),
    ):
        invitation.admit()
    assert not invitation.is_member()
    invitation.hide_files()
    second = invitation.request()
    invitation.network.restart("core")
    assert invitation.admit() == []
    assert (invitation.get_state(first), invitation.get_state(second)) == ("admitted", "used")


@pytest.mark.parametrize("is_damaged", [False, True])
def test_any_member_restores_an_admission(invitation: Invitation, is_damaged: bool) -> None:
    """TICKET-6."""
    joiner = invitation.join()
    invitation.refresh()
    hidden = invitation.hide_files()
    if is_damaged:
        invitation.write_files({path: data[::-1] for path, data in hidden.items()})
    assert invitation.get_state(joiner) == "open"
    assert invitation.is_member()
    assert invitation.get_state(joiner) == "admitted"


def test_tick_reads_only_a_sample_of_the_known_admissions(invitation: Invitation) -> None:
    network = invitation.network
    codes = {
        name: issue_ticket(invitation.signing, name, DAY_MS, admitter="core")
        for name in ("m1", "m2", "m3", "m4")
    }
    for name, code in codes.items():
        joiner = network.add_peer(name)
        publish_request(network.memory, build_request(code, joiner.identity, joiner.signer))
    assert len(invitation.admit()) == len(codes)
    invitation.refresh()
    with network.inject_faults("scout") as share:
        invitation.refresh()
    assert len({call.path for call in share.calls if "/admission." in call.path}) == 2


def test_junk_delays_a_request_but_does_not_hide_it(
    invitation: Invitation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ticket_files, "MAX_LISTED_FILES", 4)
    key = invitation.code.signer.key
    junk = [b"%d" % number for number in range(8)]
    invitation.write_files({layout.ticket_file_path("request", key, data): data for data in junk})
    invitation.request()
    for _ in range(30):
        invitation.network.tick("core")
    assert invitation.is_member()


def test_restored_admitter_notices_before_it_admits_again(invitation: Invitation) -> None:
    """TICKET-5."""
    backup = invitation.network.backup("core")
    invitation.request()
    invitation.network.tick("core")
    invitation.hide_files()
    invitation.network.restart("core", backup)
    invitation.request()
    with pytest.raises(HumanNeededError):
        invitation.admit()


def test_two_admissions_void_both_and_end_the_use_of_the_key(invitation: Invitation) -> None:
    """TICKET-4, TICKET-7."""
    backup = invitation.network.backup("core")
    first = invitation.join()
    assert invitation.is_member()
    invitation.hide_files()
    invitation.network.restart("core", backup)
    second = invitation.join()
    assert (invitation.is_member(), invitation.get_key()) == (False, None)
    absorb_admissions(invitation.signing)
    for joiner in (first, second):
        invitation.assert_locked_out(joiner)


def test_admitter_cannot_fill_a_home_with_admissions(invitation: Invitation) -> None:
    signed = invitation.get_roster()
    for number in range(4):
        _, request = invitation.build_request()
        for at in range(3):
            invitation.forge_admission(request, at=at + number)
    assert len(load_admissions(invitation.refresh().home, signed)) == 2


def test_cancellation_that_races_an_admission_rotates_the_key(invitation: Invitation) -> None:
    """TICKET-7."""
    joiner = invitation.join()
    assert invitation.get_key(joiner) is not None
    former = invitation.get_key("core")
    hidden = invitation.hide_files()
    assert cancel_ticket(invitation.signing, "ann")
    invitation.write_files(hidden)
    assert invitation.get_key() != former
    invitation.assert_locked_out(joiner)


def test_member_survives_a_late_rotation_that_missed_its_admission(invitation: Invitation) -> None:
    """TICKET-6, JOIN-8."""
    joiner = invitation.join()
    invitation.refresh(joiner)
    invitation.hide_files()
    invitation.network.clock.advance(2 * DAY_MS)
    rotate_cluster_key(invitation.signing)
    assert invitation.get_key(joiner) is None
    invitation.network.tick("core")
    assert invitation.get_key(joiner) == invitation.get_key() is not None


def test_revoked_joiner_is_locked_out_and_its_name_can_be_reused(invitation: Invitation) -> None:
    first = invitation.join()
    former = invitation.get_key()
    revoke_key(invitation.signing, first.signer.key, "*", "")
    assert invitation.admit() == []
    assert invitation.get_key() != former
    invitation.assert_locked_out(first)
    invitation.code = invitation.invite()
    invitation.join()
    member = invitation.get_roster().get_member("ann")
    assert member is not None
    assert [entry.state for entry in member.keys] == ["compromised", "active"]
    assert member.reuse_count == 1
    with pytest.raises(UsageError):
        invitation.invite()


def test_revoking_an_admitter_keeps_the_member_it_has_admitted(invitation: Invitation) -> None:
    """JOIN-8."""
    joiner = invitation.join()
    signing, key = invitation.signing, invitation.network.peers["core"].signer.key
    before = signing.load_catalog()
    revoke_key(signing, key, "*", "")
    cluster = invitation.network.cluster
    assert list_names_to_review(before, signing.load_catalog(), cluster, [key]) == ["ann"]
    assert invitation.is_member()
    assert invitation.get_key(joiner) == invitation.get_key() is not None


def test_revoked_admitter_with_the_code_admits_no_peer(invitation: Invitation) -> None:
    """TICKET-4."""
    network = invitation.network
    key = network.peers["core"].signer.key
    invitation.signing.sign(Revocation(network=network.network, scope="*", key=key, at=0))
    joiner, request = invitation.build_request()
    invitation.forge_admission(request)
    assert not invitation.is_member()
    rotate_cluster_key(invitation.signing)
    invitation.assert_locked_out(joiner)


def test_roles_that_were_withdrawn_after_inviting_are_not_granted(invitation: Invitation) -> None:
    invitation.code = invitation.invite(squad="dev")
    update_squad(invitation.signing, "dev", ["scout"], add=True)
    update_squad(invitation.signing, "dev", ["scout"], add=True, coordinator="scout")
    invitation.join()
    member = invitation.get_roster().get_member("ann")
    assert member is not None
    assert member.roles == ("squad/dev",)


def test_ticket_cannot_displace_a_member_or_exceed_a_member_limit(invitation: Invitation) -> None:
    """TICKET-1, AUTH-14."""
    roster = invitation.get_roster()
    ticket = roster.get_ticket("ann")
    assert ticket is not None
    twin = replace(ticket, name="bob")
    for tickets in ((replace(ticket, name="scout"),), (ticket, ticket), (ticket, twin)):
        assert replace(roster, tickets=tickets).find_inconsistency()
    trust = invitation.signing.load_catalog().trust
    signers = frozenset([invitation.network.steward.key])
    for limit in (2, 3):
        grants = tuple(replace(grant, members_max=limit) for grant in trust.grants)
        error = find_authorization_error(roster, "*", signers, replace(trust, grants=grants))
        assert (error is None) == (limit == 3)


@pytest.mark.parametrize("is_used", [False, True])
def test_reset_keeps_an_admission_but_ends_an_open_invitation(
    invitation: Invitation, is_used: bool
) -> None:
    """JOIN-8."""
    joiner = invitation.join() if is_used else invitation.request()
    reset_stewards(invitation.signing)
    invitation.admit()
    assert invitation.is_member() == is_used
    assert (invitation.get_key(joiner) is not None) == is_used


def test_linked_cluster_sees_admissions_and_refuses_their_rollback(invitation: Invitation) -> None:
    """TICKET-8."""
    cluster = invitation.network.cluster
    other = Network(["door"], seed=1, cluster="plant")
    other.linked[cluster] = root_fingerprint(invitation.network.network)
    anchor = other.sign_roster(other.members()).body
    assert isinstance(anchor, Roster)
    door = invitation.refresh(other.peers["door"])

    def publish_chain() -> list[bytes]:
        publish_remote_rosters(door, invitation.refresh(), (cluster,))
        return split_roster_chain(peer_folder.fetch_roster_chain(door.share, "door", cluster))

    chains = [publish_chain()]
    invitation.join()
    chains.append(publish_chain())
    invitation.forge_admission(invitation.build_request()[1])
    chains.append(publish_chain())
    absorb_admissions(invitation.signing)
    chains.append(publish_chain())
    rosters = [verify_roster_chain(chain, cluster, anchor, 0)[0] for chain in chains]
    assert [sum(member.active for member in roster.members) for roster in rosters] == [2, 3, 2, 2]
    for older, newer in pairwise(chains):
        assert can_replace_chain(newer, older, anchor, 0, 0)
        assert not can_replace_chain(older, newer, anchor, 0, 0)


def test_roster_refuses_a_ticket_with_the_fields_of_another_purpose(invitation: Invitation) -> None:
    """TICKET-1."""
    roster = invitation.get_roster()
    ticket = roster.get_ticket("ann")
    assert ticket is not None
    terms = PoolTerms(size=2, lease_ms=DAY_MS)
    for flawed in (
        replace(ticket, pool=terms),
        replace(ticket, purpose="pool", pool=terms, roles=("squad/dev",)),
        replace(ticket, admitter_key=None),
        replace(ticket, purpose="bridge"),
        replace(ticket, purpose="bridge", roles=("link/plant", "steward")),
    ):
        assert replace(roster, tickets=(flawed,)).find_inconsistency()


@pytest.mark.parametrize("pinned", ["a" * 26, "b" * 26])
def test_admitter_cannot_replace_the_root_of_a_linked_cluster(
    invitation: Invitation, pinned: str
) -> None:
    """TICKET-9."""
    link_cluster(invitation.signing, None, "plant", pinned, None)
    code = invitation.invite(link="plant")
    joiner, _ = invitation.build_request()
    request = canonical.decode(build_request(code, joiner.identity, joiner.signer, "a" * 26))
    core = invitation.network.peers["core"]
    admission = Admission(request=request, at=core.clock.wall_ms(), key=core.signer.key)
    data = sign_admission(admission, core.signer)
    path = layout.ticket_file_path("admission", code.signer.key, data)
    ticket_files.publish_file(invitation.network.memory, path, data)
    assert invitation.get_roster().get_linked_root("plant") == pinned
    assert invitation.is_member() == (pinned == "a" * 26)


def test_roster_with_a_pool_of_version_0_4_stays_readable_and_can_be_followed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """FORMAT-4."""
    network = Network()
    current = load_current_roster(network.signing)
    assert isinstance(current.body, Roster)
    pool = {"name": "ci", "key": STRANGER.key, "squad": "dev", "size": 2, "lease_ms": 1, "until": 1}
    body = replace(current.body, version=current.number + 1, prev=current.hash)
    dump = wire.dump
    with monkeypatch.context() as patch:
        patch.setattr(
            wire, "dump", lambda value: dump(value) | ({"pools": [pool]} if value == body else {})
        )
        data = sign_document(body, network.network, network.steward)
    assert b'"pools"' in data
    document = verify_document(data, network.signing.load_catalog().trust)
    network.signing.archive.store(document)
    network.signing.place(document)
    update_squad(network.signing, "dev", ["core"], add=True)
    network.tick("core")
    roster = get_authorization(network.peers["core"]).roster
    assert roster is not None
    assert (roster.version, roster.pools) == (current.number + 2, ())
