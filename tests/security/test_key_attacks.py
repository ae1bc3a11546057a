"""Attacks in which a removed member or steward tries to obtain the current cluster key."""

from __future__ import annotations

import pytest

from peer.home.encryption.keyring import find_cluster_key, get_hold_reason, get_writing_key
from peer.interfaces.operations.member.revoke import list_names_to_review
from peer.interfaces.views.action_items import list_key_items
from peer.membership.stewards import known_admissions
from peer.membership.stewards.admission import admit_peer, sign_member_changes
from peer.membership.stewards.delegation import (
    RootChange,
    delegate_roles,
    revoke_key,
    sign_next_root,
)
from peer.membership.stewards.key_rotation import rotate_cluster_key
from peer.membership.stewards.signing import get_roster_and_draft
from peer.membership.stewards.tickets import cancel_ticket, issue_ticket
from peer.trust.governance.remote_members import find_encryption_key
from soma_protocol import DAY_MS
from soma_protocol.governance.documents import ClusterKey, Roster
from soma_protocol.records import replace
from tests.support.governance.rosters import load_current_roster
from tests.support.governance.stewards import Stewards
from tests.support.network import CLUSTER, Network, get_document_path


@pytest.fixture
def stewards() -> Stewards:
    """Return stewards whose sessions start with an empty archive, as on another machine."""
    return Stewards(Network(("core", "scout", "smith")))


def load_key(stewards: Stewards) -> ClusterKey:
    roster = load_current_roster(stewards.signing("kay")).body
    assert isinstance(roster, Roster)
    assert roster.cluster_key is not None
    return roster.cluster_key


def has_box(stewards: Stewards, key: str) -> bool:
    return any(entry.key == key for entry in load_key(stewards).boxes)


def admit(stewards: Stewards, name: str) -> None:
    stewards.network.add_peer(name)
    admit_peer(stewards.signing("kay"), name, None, reuse=False, confirm=lambda _: True)


def revoke_and_hide(stewards: Stewards, key: str) -> None:
    revocation = revoke_key(stewards.signing("kay"), key, "*", "")
    stewards.network.memory.remove(get_document_path(revocation))


def test_member_that_deletes_its_revocation_gets_no_box(stewards: Stewards) -> None:
    """KEY-7."""
    key = stewards.network.peers["smith"].signer.key
    revoke_and_hide(stewards, key)
    admit(stewards, "nova")
    assert not has_box(stewards, key)
    rotate_cluster_key(stewards.signing("kay"))
    assert not has_box(stewards, key)


def test_member_that_deletes_its_revocation_gets_no_mail(stewards: Stewards) -> None:
    """KEY-7."""
    network = stewards.network
    revoke_and_hide(stewards, network.peers["smith"].signer.key)
    stewards.tick()
    for recipient in ("smith", "scout"):
        network.send("core", recipient, "secret")
    network.run_rounds(2)
    assert (network.processed("smith"), network.processed("scout")) == ([], ["core: secret"])


@pytest.mark.parametrize("how", ["root", "withdrawal", "revocation"])
def test_steward_that_deletes_its_removal_gets_no_box_until_reappointed(
    stewards: Stewards, how: str
) -> None:
    """KEY-7."""
    network, kay, key = stewards.network, stewards.signing("kay"), stewards.keys["max"].key
    if how == "root":
        sign_next_root(kay, RootChange(add={"max": key}))
    else:
        delegate_roles(kay, "*", {"max": key}, ["order"])
    network.clock.advance(1_000)
    if how == "root":
        sign_next_root(kay, RootChange(remove=["max"]))
        assert kay.signed_root is not None
        network.memory.remove(get_document_path(kay.signed_root))
    elif how == "withdrawal":
        network.memory.remove(get_document_path(delegate_roles(kay, "*", {}, ())))
    else:
        revoke_and_hide(stewards, key)
    admit(stewards, "nova")
    assert not has_box(stewards, key)
    delegate_roles(stewards.signing("kay"), CLUSTER, {"max": key}, ["order"])
    assert has_box(stewards, key)


@pytest.mark.costly
def test_revocation_by_an_expired_delegate_still_withholds_the_key(
    stewards: Stewards, monkeypatch: pytest.MonkeyPatch
) -> None:
    """KEY-7."""
    core, smith = (stewards.network.peers[name] for name in ("core", "smith"))
    until = stewards.network.clock.wall_ms() + DAY_MS
    appointed = {"max": stewards.keys["max"].key}
    delegate_roles(stewards.signing("kay"), "*", appointed, ["roster", "revocation"], until=until)
    revoke_key(stewards.signing("max"), smith.signer.key, CLUSTER, "")
    stewards.tick()
    stewards.tick(minutes=4 * 24 * 60)
    local_peers = [(core.identity, core.home)]
    monkeypatch.setattr(known_admissions, "iter_local_peers", lambda *_: local_peers)
    rotate_cluster_key(stewards.signing("kay"))
    assert not has_box(stewards, smith.signer.key)
    stewards.tick()
    key = get_writing_key(core)
    assert key is not None
    assert find_cluster_key(smith, key.id) is None


def test_writer_holds_back_once_a_heartbeat_proves_a_hidden_withdrawal(stewards: Stewards) -> None:
    """KEY-6."""
    network = stewards.network
    appointed = {"max": stewards.keys["max"].key}
    first = delegate_roles(stewards.signing("kay"), "*", appointed, ["order"])
    stewards.tick()
    withdrawal = stewards.delegation("*", "max", roles=(), version=2, prev=first.hash)
    path = stewards.publish(stewards.sign_to_bytes(withdrawal, "kay"))
    network.run_rounds(only=["scout"])
    network.memory.remove(path)
    network.tick("core")
    assert get_hold_reason(network.peers["core"]) == "withheld_document"


def test_ticket_in_an_overtaken_roster_makes_the_next_one_rotate(stewards: Stewards) -> None:
    """TICKET-7: its user may have the key, but has no entry that could be revoked."""
    stewards.tick()
    issue_ticket(stewards.signing("kay"), "ann", DAY_MS, admitter="core")
    overtaken, key = load_current_roster(stewards.signing("kay")), load_key(stewards)
    stewards.network.memory.remove(get_document_path(overtaken))
    admit(stewards, "nova")
    admit(stewards, "orion")
    stewards.publish(overtaken.data)
    admit(stewards, "pluto")
    assert load_key(stewards).id != key.id


def test_revoking_a_delegate_names_the_invitation_that_reopens(stewards: Stewards) -> None:
    kay, key = stewards.signing("kay"), stewards.keys["max"].key
    stewards.tick()
    delegate_roles(kay, "*", {"max": key}, ["roster"])
    issue_ticket(kay, "ann", DAY_MS, admitter="core")
    cancel_ticket(stewards.signing("max"), "ann")
    before = kay.load_catalog()
    revoke_key(kay, key, "*", "")
    assert list_names_to_review(before, kay.load_catalog(), CLUSTER, [key]) == ["ann"]


def delegate_for_a_day(stewards: Stewards, name: str = "max") -> None:
    until = stewards.network.clock.wall_ms() + DAY_MS
    appointed = {name: stewards.keys[name].key}
    delegate_roles(stewards.signing("kay"), "*", appointed, ["roster"], until=until)


@pytest.mark.costly
def test_expiry_does_not_bring_back_a_replaced_cluster_key(stewards: Stewards) -> None:
    """KEY-8."""
    core = stewards.network.peers["core"]
    delegate_for_a_day(stewards)
    rotate_cluster_key(stewards.signing("max"))
    stewards.tick()
    stewards.tick(minutes=4 * 24 * 60)
    assert get_hold_reason(core) == "expired_delegate"
    rotate_cluster_key(stewards.signing("kay"))
    stewards.tick()
    assert get_hold_reason(core) is None


@pytest.mark.costly
@pytest.mark.parametrize("action", ["renew", "revoke", "rotate", "replace", "informed rotate"])
def test_expiry_does_not_bring_back_a_replaced_member_key(stewards: Stewards, action: str) -> None:
    """KEY-8."""
    core, smith = (stewards.network.peers[name] for name in ("core", "smith"))
    delegate_for_a_day(stewards)
    kay, delegate = stewards.signing("kay"), stewards.signing("max")
    current, draft = get_roster_and_draft(delegate, delegate.load_catalog())
    member = draft.get_member("smith")
    assert member is not None
    member = replace(member, keys=(replace(member.keys[0], state="compromised"),))
    sign_member_changes(delegate, current, draft, {"smith": member})
    if action == "informed rotate":
        kay.archive_effective(kay.load_catalog())
    stewards.tick()
    stewards.tick(minutes=4 * 24 * 60)
    assert get_writing_key(core) is None
    assert any(smith.signer.key in item.remedy for item in list_key_items(core))

    if action == "revoke":
        revoke_key(kay, smith.signer.key, "*", "")
    elif action.endswith("rotate"):
        rotate_cluster_key(kay)
    else:
        delegate_for_a_day(stewards, "max" if action == "renew" else "lee")
    stewards.tick()
    key = get_writing_key(core)
    assert (key is None) == (action in ("rotate", "replace"))
    assert key is None or find_cluster_key(smith, key.id) is None
    assert find_encryption_key(core, smith.address) is None
    assert bool(list(list_key_items(core))) == (action not in ("renew", "revoke"))
