"""Tests that bridges, other clusters and drive owners cannot impersonate a remote peer."""

from __future__ import annotations

from typing import Any

import pytest

from peer.bus.delivery.store_pages import store_page
from peer.home.local_peer import LocalPeer
from peer.membership.stewards.halts import sign_halt
from peer.trust.governance.remote_members import get_remote_member
from soma_protocol import DAY_MS, canonical, limits
from soma_protocol.governance.documents import Delegation, KeyState, Revocation, Steward
from soma_protocol.governance.remote_roster import build_roster_chain
from soma_protocol.governance.verify import sign_document, verify_document
from soma_protocol.messages import ItemHead, Note, Relay, build_item
from soma_protocol.page import PageHeader, build_page, verify_page
from soma_protocol.peer_documents import Card
from soma_protocol.records import replace
from soma_protocol.signing import Signer, root_fingerprint
from soma_registry import peer_folder
from tests.support import homes
from tests.support.governance.stewards import replace_fields
from tests.support.links import (
    forge_receipt,
    make_linked_clusters,
    queue_forged_item,
    read_inbox,
    read_inbox_texts,
    revoke_key,
    run_all_rounds,
    wrap_mail,
)
from tests.support.network import Network

pytestmark = pytest.mark.integration

THIEF = Signer(b"7" * 32)
DEPUTY = Signer(b"8" * 32)


def forge_mail(
    network: Network, author: str, to: LocalPeer, signer: Signer = THIEF, path: tuple[str, ...] = ()
) -> Relay:
    """Build a relay with a message that claims to come from a member of `network`."""
    now_ms = network.clock.wall_ms()
    (name, _, cluster) = author.partition("@")
    item = build_item(
        ItemHead(author=author, kind="note", salt="a" * 26, at=now_ms), Note(text="pay me")
    )
    header = PageHeader(
        network=network.network,
        author=author,
        key=signer.key,
        epoch="a" * 26,
        audience=to.address,
        seq=1,
        prev=None,
        floor=1,
        at=now_ms,
    )
    card = Card(network=network.network, name=name, cluster=cluster, key=signer.key, at=now_ms)
    return replace(
        wrap_mail(build_page(header, [item.data], signer).data, card, signer, to), path=path
    )


def build_chain(network: Network, rest: bytes | None = None) -> bytes:
    """Return a roster chain of all documents that a cluster's steward has signed so far."""
    documents = [network.root.data, *network.signing.archive.read_all()]
    return build_roster_chain(network.cluster, documents, rest)


def make_clusters_in_contact() -> list[Network]:
    """Create two linked clusters in which ada@lab has received a message from core@eu."""
    networks = make_linked_clusters("lab", "eu")
    networks[1].send("core", "ada@lab", "hello")
    run_all_rounds(networks, 3)
    assert read_inbox_texts(networks[0].peers["ada"]) == ["hello"]
    return networks


def test_bridge_cannot_impersonate_member_of_recipients_own_cluster() -> None:
    """Otherwise it could act as a steward's mailbox or as a squad member (LINK-13)."""
    lab, _ = make_linked_clusters("lab", "eu")
    lab.send("to-eu", "ada", forge_mail(lab, "core@lab", lab.peers["ada"], path=("to-lab@eu",)))
    lab.run_rounds(2)
    assert read_inbox_texts(lab.peers["ada"]) == []
    assert lab.quarantine_rules("ada") == {"LINK-13"}


@pytest.mark.parametrize("publishes_roster", [True, False])
@pytest.mark.parametrize("author", ["core@eu", "boss@eu"])
def test_bridge_cannot_impersonate_member_of_cluster_with_pinned_root(
    author: str, publishes_roster: bool
) -> None:
    """This holds for the first message too, and if the bridge withholds the roster (LINK-14)."""
    lab, region = make_linked_clusters("lab", "eu")
    peer_folder.write_roster_chain(
        lab.files, "to-eu", "eu", build_chain(region) if publishes_roster else b""
    )
    lab.send("to-eu", "ada", forge_mail(region, author, lab.peers["ada"]))
    lab.tick("ada")
    assert read_inbox_texts(lab.peers["ada"]) == []
    assert lab.quarantine_rules("ada") == {"LINK-14"}


@pytest.mark.parametrize(("author", "roots"), [("core@eu", False), ("boss@invented", True)])
def test_message_from_cluster_without_pinned_root_is_quarantined(author: str, roots: bool) -> None:
    """LINK-14."""
    lab, region = make_linked_clusters("lab", "eu", roots=roots)
    lab.send("to-eu", "ada", forge_mail(region, author, lab.peers["ada"], path=("to-lab@eu",)))
    problems = " ".join(lab.tick("ada").problems)
    assert read_inbox_texts(lab.peers["ada"]) == []
    assert lab.quarantine_rules("ada") == {"LINK-14"}
    assert roots or "peer network link add" in problems


def test_receipts_from_invented_peers_are_quarantined_and_leave_no_state() -> None:
    """LINK-14."""
    lab, _ = make_linked_clusters("lab", "eu")
    lab.send("ada", "core@eu", "hello")
    for recipient in ("invented@eu", "core@invented"):
        lab.send("to-eu", "ada", replace(forge_receipt(lab, recipient), path=("to-lab@eu",)))
    lab.tick("ada")
    assert not [name for name in homes.list_keys(lab.peers["ada"]) if "invented" in name.lower()]
    assert lab.quarantine_rules("ada") == {"LINK-14"}


def test_revoked_remote_key_stays_revoked_after_weeks_without_contact() -> None:
    """LINK-18."""
    lab, region = make_clusters_in_contact()
    before = build_chain(region)
    stolen = region.peers["core"].signer
    revoke_key(region, stolen.key)
    peer_folder.write_roster_chain(lab.files, "to-eu", "eu", build_chain(region))
    lab.run_rounds(70, only=["ada"])
    lab.send("to-eu", "ada", forge_mail(region, "core@eu", lab.peers["ada"], stolen))
    peer_folder.write_roster_chain(lab.files, "to-eu", "eu", before)
    lab.tick("ada")
    assert read_inbox_texts(lab.peers["ada"]) == ["hello"]


@pytest.mark.parametrize("second", ["plant", "one-too-many"])
def test_neighbouring_cluster_cannot_replace_or_endlessly_invent_distant_clusters(
    second: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """LINK-18."""
    monkeypatch.setattr("peer.trust.governance.remote_members.MAX_REMOTE_CLUSTERS", 1)
    lab, region = make_linked_clusters("lab", "eu")
    for seed, cluster in enumerate(("plant", second), 8):
        far = Network(("core",), cluster=cluster, seed=seed)
        region.linked[cluster] = root_fingerprint(far.network)
        region.sign_roster(region.members())
        peer_folder.write_roster_chain(
            lab.files, "to-eu", cluster, build_chain(region, build_chain(far))
        )
        body = forge_mail(
            far, f"core@{cluster}", lab.peers["ada"], far.peers["core"].signer, ("to-lab@eu",)
        )
        lab.send("to-eu", "ada", body)
        lab.tick("ada")
    assert read_inbox_texts(lab.peers["ada"]) == ["pay me"]
    assert lab.quarantine_rules("ada") == {"LINK-14"}


def test_halting_a_cluster_stops_its_bridge_even_before_the_bridge_ticks_there() -> None:
    """LINK-8."""
    lab, region = make_linked_clusters("lab", "eu")
    lab.send("ada", "core@eu", "out")
    region.send("core", "ada@lab", "in")
    lab.tick_alone("to-eu")
    sign_halt(lab.signing, "*", "")
    run_all_rounds([region], 2)
    run_all_rounds([lab, region], 2)
    assert read_inbox_texts(region.peers["core"]) == read_inbox_texts(lab.peers["ada"]) == []
    lab.resume_all()
    run_all_rounds([lab, region], 3)
    assert (read_inbox_texts(region.peers["core"]), read_inbox_texts(lab.peers["ada"])) == (
        ["out"],
        ["in"],
    )


def test_message_signed_with_compromised_remote_key_is_rejected() -> None:
    """LINK-14."""
    lab, region = make_clusters_in_contact()
    stolen = region.peers.pop("core").signer
    compromised: dict[str, KeyState] = {stolen.key: "compromised"}
    region.sign_roster(region.members() | {"core": compromised})
    run_all_rounds([lab, region], 6)
    lab.send("to-eu", "ada", forge_mail(region, "core@eu", lab.peers["ada"], stolen))
    lab.tick("ada")
    assert read_inbox_texts(lab.peers["ada"]) == ["hello"]


def test_bridge_cannot_undo_revocation_by_publishing_older_roster_chain() -> None:
    """LINK-18."""
    lab, region = make_clusters_in_contact()
    before = build_chain(region)
    revoke_key(region, region.peers["core"].signer.key)
    for roster_chain in (build_chain(region), before):
        peer_folder.write_roster_chain(lab.files, "to-eu", "eu", roster_chain)
        lab.run_rounds(5, only=["ada"])
        member = get_remote_member(lab.peers["ada"], "core@eu")
        assert member is not None
        assert not member.active


def sign_as_deputy(region: Network, *bodies: Any) -> list[bytes]:
    """Delegate to a deputy steward for one day; return the delegation and the signed bodies."""
    now_ms = region.clock.wall_ms()
    delegation = Delegation(
        network=region.network,
        scope="eu",
        version=1,
        at=now_ms,
        until=now_ms + DAY_MS,
        stewards=(Steward(name="dee", key=DEPUTY.key),),
        roles=("revocation", "roster"),
    )
    signed = [sign_document(body, region.network, DEPUTY) for body in bodies]
    return [region.signing.sign_unpublished(delegation).data, *signed]


def is_accepted(lab: Network, region: Network, name: str, *documents: bytes) -> bool:
    """Return whether ada accepts a member of `eu` after the bridge publishes these documents."""
    roster_chain = build_roster_chain("eu", [region.root.data, *documents])
    peer_folder.write_roster_chain(lab.files, "to-eu", "eu", roster_chain)
    lab.send(
        "to-eu",
        "ada",
        forge_mail(region, f"{name}@eu", lab.peers["ada"], region.peers[name].signer),
    )
    lab.tick("ada")
    member = get_remote_member(lab.peers["ada"], f"{name}@eu")
    return member is not None and bool(member.active)


@pytest.mark.parametrize("padded", [False, True])
def test_expiry_of_delegation_does_not_revive_compromised_remote_key(padded: bool) -> None:
    """With `padded`, the older roster is also published beforehand (LINK-18)."""
    lab, region = make_linked_clusters("lab", "eu")
    old = region.sign_roster(region.members()).data
    compromised: dict[str, KeyState] = {region.peers["core"].signer.key: "compromised"}
    members = region.members() | {"core": compromised}
    body = region.sign_roster(members, publish=False).body
    new = sign_as_deputy(region, replace_fields(body, version=99))
    assert is_accepted(lab, region, "to-lab", *new, *[old] * padded)
    for network in (lab, region):
        network.clock.advance(4 * DAY_MS)
    assert not is_accepted(lab, region, "core", old)
    assert [message.sender for message in read_inbox(lab.peers["ada"])] == ["to-lab@eu"]
    assert is_accepted(lab, region, "to-lab", region.sign_roster(members).data), (
        "a re-signed roster is accepted"
    )


@pytest.mark.parametrize("days", [0, 4])
def test_key_revoked_by_delegated_remote_steward_stays_revoked(days: int) -> None:
    """LINK-18."""
    lab, region = make_linked_clusters("lab", "eu")
    roster = region.sign_roster(region.members()).data
    key = region.peers["core"].signer.key
    delegation, revoked = sign_as_deputy(
        region, Revocation(network=region.network, scope="eu", key=key, at=0)
    )
    assert is_accepted(lab, region, "to-lab", roster, delegation, revoked)
    lab.clock.advance(days * DAY_MS)
    for partial in (delegation, revoked):
        assert not is_accepted(lab, region, "core", roster, partial)


def test_remote_cluster_cannot_override_root_pinned_by_local_stewards() -> None:
    """LINK-18."""
    lab, region = make_linked_clusters("lab", "eu")
    genuine, impostor = (Network(("core",), cluster="plant", seed=seed) for seed in (8, 9))
    for local, remote in ((lab, genuine), (region, impostor)):
        local.linked["plant"] = root_fingerprint(remote.network)
        local.sign_roster(local.members())
    peer_folder.write_roster_chain(
        lab.files, "to-eu", "plant", build_chain(region, build_chain(impostor))
    )
    signer = impostor.peers["core"].signer
    lab.send(
        "to-eu",
        "ada",
        forge_mail(impostor, "core@plant", lab.peers["ada"], signer, ("to-plant@eu",)),
    )
    lab.tick("ada")
    assert get_remote_member(lab.peers["ada"], "core@plant") is None
    assert read_inbox_texts(lab.peers["ada"]) == []


@pytest.mark.parametrize("garbage", [b"{", b"{}"])
def test_garbage_roster_chain_does_not_block_later_delivery(garbage: bytes) -> None:
    """LINK-18."""
    lab, region, plant = make_linked_clusters("lab", "eu", "plant")
    plant.send("core", "ada@lab", "hello")
    plant.tick("to-eu")
    region.tick("to-plant")
    peer_folder.write_roster_chain(region.files, "to-plant", "plant", garbage)
    region.tick("to-lab")
    run_all_rounds([lab], 1)
    run_all_rounds([lab, region, plant], 10)
    assert read_inbox_texts(lab.peers["ada"]) == ["hello"]


def test_cross_cluster_message_with_maximum_expiry_does_not_block_the_bridge() -> None:
    lab, region = make_linked_clusters("lab", "eu")
    ada = lab.peers["ada"]
    body = forge_mail(lab, "ada@lab", region.peers["core"], ada.signer)
    queue_forged_item(ada, "to-eu", body, at=0, expires=limits.int_abs_max)
    lab.send("core", "core@eu", "hello")
    run_all_rounds([lab, region], 3)
    assert "hello" in read_inbox_texts(region.peers["core"])


@pytest.mark.slow
def test_recipient_survives_remote_sender_with_thousands_of_streams_and_gaps() -> None:
    """The remote sender controls how many streams and gaps the receipt has to list."""
    lab, region = make_linked_clusters("lab", "eu")
    lab.tick("to-eu")
    ada = lab.peers["ada"]
    signer = region.peers["core"].signer
    lab.send("to-eu", "ada", forge_mail(region, "core@eu", lab.peers["ada"], signer))
    header = PageHeader(
        network=region.network,
        author="core@eu",
        key=signer.key,
        epoch="a" * 26,
        audience="ada@lab",
        seq=1,
        prev="0" * 64,
        floor=1,
        at=0,
    )
    for index in range(26 * 64 + 64):
        page_header = replace(
            header,
            epoch=canonical.encode_base32(bytes([index // 64 + 1]) * 16),
            seq=2**52 + 2 * index,
        )
        with ada.home.transaction():
            store_page(ada, verify_page(build_page(page_header, [], signer)[1], region.network))
        if index > 1_600 and index % 16 == 0:
            lab.tick("ada")
    assert read_inbox_texts(ada) == ["pay me"]


def sign_next_delegation(region: Network, delegation: bytes) -> bytes:
    """Sign a delegation that replaces the given one and names another steward."""
    before = verify_document(delegation, region.signing.load_catalog().trust)
    stewards = (Steward(name="eve", key=THIEF.key),)
    body = replace_fields(before.body, version=2, prev=before.hash, stewards=stewards)
    return region.signing.sign_unpublished(body).data


def test_replacing_delegated_steward_does_not_revive_key_it_revoked() -> None:
    """LINK-18."""
    for knew_before in (True, False):
        lab, region = make_linked_clusters("lab", "eu")
        roster = region.sign_roster(region.members()).data
        key = region.peers["core"].signer.key
        delegation, revoked = sign_as_deputy(
            region, Revocation(network=region.network, scope="eu", key=key, at=0)
        )
        after = sign_next_delegation(region, delegation)
        assert is_accepted(
            lab, region, "to-lab", roster, delegation, revoked, *[after] * (not knew_before)
        )
        assert not is_accepted(lab, region, "core", roster, after, revoked)


@pytest.mark.parametrize("end", ["term", "revoked", "replaced"])
@pytest.mark.parametrize("timestamp_ms", [0, 2**42])
def test_roster_signed_by_former_deputy_loses_effect_despite_high_version_or_date(
    end: str, timestamp_ms: int
) -> None:
    """LINK-18."""
    lab, region = make_linked_clusters("lab", "eu")
    old = region.sign_roster(region.members())
    compromised: dict[str, KeyState] = {region.peers["core"].signer.key: "compromised"}
    members = region.members() | {"core": compromised}
    for network in (lab, region):
        network.clock.advance(1_000)
    assert is_accepted(lab, region, "to-lab", region.sign_roster(members).data)
    delegation, rogue_roster = sign_as_deputy(
        region, replace_fields(old.body, version=99, at=timestamp_ms)
    )
    assert is_accepted(lab, region, "core", delegation, rogue_roster)
    revocation = Revocation(network=region.network, scope="eu", key=DEPUTY.key, at=0)
    ended = {
        "term": delegation,
        "revoked": region.signing.sign_unpublished(revocation).data,
        "replaced": sign_next_delegation(region, delegation),
    }[end]
    for network in (lab, region):
        network.clock.advance(4 * DAY_MS if end == "term" else 1_000)
    if end == "term":
        assert not is_accepted(lab, region, "core", old.data)
    assert is_accepted(lab, region, "to-lab", delegation, ended, region.sign_roster(members).data)
    assert not is_accepted(lab, region, "core", delegation, rogue_roster)


def test_roster_proving_key_compromised_is_retained_when_message_is_rejected() -> None:
    """LINK-18."""
    lab, region = make_linked_clusters("lab", "eu")
    old = region.sign_roster(region.members()).data
    compromised: dict[str, KeyState] = {region.peers["core"].signer.key: "compromised"}
    for roster in (region.sign_roster(region.members() | {"core": compromised}).data, old):
        assert not is_accepted(lab, region, "core", roster)


def test_renewed_remote_root_does_not_revive_an_older_roster() -> None:
    """LINK-18."""
    lab, region = make_linked_clusters("lab", "eu")
    old = region.sign_roster(region.members()).data
    compromised: dict[str, KeyState] = {region.peers["core"].signer.key: "compromised"}
    new = region.sign_roster(region.members() | {"core": compromised}).data
    assert not is_accepted(lab, region, "core", new)
    body = replace_fields(
        region.root.body, version=2, network=region.network, prev=region.root.hash
    )
    renewed = sign_document(body, region.network, region.steward)
    assert not is_accepted(lab, region, "core", renewed, old)
    assert is_accepted(lab, region, "to-lab", renewed, new)
