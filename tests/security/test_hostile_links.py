"""Who carries, another cluster, or whoever owns the drive: none of them speaks for anybody else."""

from __future__ import annotations

from typing import Any

import pytest

from peer.core.context import Context
from peer.delivery.verify_pages import store_page
from peer.governance.remote_members import get_remote_member
from peer.stewards.halts import sign_halt
from soma_protocol import DAY_MS, canonical, limits
from soma_protocol.governance.documents import Delegation, KeyState, Revocation, Steward
from soma_protocol.governance.remote_roster import build_roster_chain
from soma_protocol.governance.verify import sign_document, verify_document
from soma_protocol.messages import Body, ItemHead, Note, Relay, build_item
from soma_protocol.page import PageHeader, build_page, verify_page
from soma_protocol.peer_documents import Card, sign_peer_document
from soma_protocol.records import replace
from soma_protocol.signing import Signer, root_fingerprint
from soma_registry import peer_folder
from tests.gossip.test_forward import linked, rounds
from tests.gossip.test_routing import forged, inbox, texts
from tests.support import homes
from tests.support.network import Network
from tests.support.stewards import replace_fields

THIEF = Signer(b"7" * 32)
DEPUTY = Signer(b"8" * 32)


def lie(peer: Context, to: str, body: Body, **head: Any) -> None:
    """A member signs what our program would never write; it goes with its next tick."""
    salt = canonical.encode_base32(peer.entropy.random_bytes(16))
    now = peer.clock.wall_ms()
    item = build_item(
        ItemHead(author=peer.address, kind=body.kind, salt=salt, **{"at": now} | head), body
    )
    with peer.home.transaction():
        homes.queue_items(peer, [item], peer.full_address(to), now)


def letter(
    network: Network, author: str, to: str, signer: Signer = THIEF, path: tuple[str, ...] = ()
) -> Relay:
    """A message under the name of a member of `network`, ready to be carried."""
    now = network.clock.wall_ms()
    (name, _, cluster) = author.partition("@")
    item = build_item(
        ItemHead(author=author, kind="note", salt="a" * 26, at=now), Note(text="pay me")
    )
    header = PageHeader(
        network=network.network,
        author=author,
        key=signer.key,
        epoch="a" * 26,
        audience=to,
        seq=1,
        prev=None,
        floor=1,
        at=now,
    )
    card = Card(network=network.network, name=name, cluster=cluster, key=signer.key, at=now)
    page = canonical.decode(build_page(header, [item.data], signer)[1])
    return Relay(page=page, path=path, card=canonical.decode(sign_peer_document(card, signer)))


def chain(network: Network, rest: bytes | None = None) -> bytes:
    """All that the steward of a cluster has signed by now."""
    documents = [network.root.data, *network.signing.archive.read_all()]
    return build_roster_chain(network.cluster, documents, rest)


def acquainted() -> list[Network]:
    """Two clusters; ada of the first one has heard of core of the other."""
    networks = linked("lab", "eu")
    networks[1].send("core", "ada@lab", "hello")
    rounds(networks, 3)
    assert texts(networks[0].peers["ada"]) == ["hello"]
    return networks


def revoke(network: Network, key: str) -> None:
    now = network.clock.wall_ms()
    network.signing.sign(Revocation(network=network.network, scope="*", key=key, at=now))


def test_who_carries_cannot_speak_as_a_member_of_the_readers_own_cluster() -> None:
    """LINK-13: it would be a steward's mailbox, or give tasks as one of a squad."""
    lab, _ = linked("lab", "eu")
    lab.send("to-eu", "ada", letter(lab, "core@lab", "ada@lab", path=("to-lab@eu",)))
    lab.run_rounds(2)
    assert texts(lab.peers["ada"]) == []
    assert lab.quarantine_rules("ada") == {"LINK-13"}


@pytest.mark.parametrize("shows", [True, False])
@pytest.mark.parametrize("author", ["core@eu", "boss@eu"])
def test_nor_as_anybody_of_a_cluster_whose_root_a_steward_named(author: str, shows: bool) -> None:
    """LINK-14: also with the first message, and where it hides who belongs there."""
    lab, region = linked("lab", "eu")
    peer_folder.write_roster_chain(lab.memory, "to-eu", "eu", chain(region) if shows else b"")
    lab.send("to-eu", "ada", letter(region, author, "ada@lab"))
    lab.tick("ada")
    assert texts(lab.peers["ada"]) == []
    assert lab.quarantine_rules("ada") == {"LINK-14"}


@pytest.mark.parametrize(("author", "roots"), [("core@eu", False), ("boss@invented", True)])
def test_nor_as_anybody_of_a_cluster_whose_root_nobody_named(author: str, roots: bool) -> None:
    """LINK-14."""
    lab, region = linked("lab", "eu", roots=roots)
    lab.send("to-eu", "ada", letter(region, author, "ada@lab", path=("to-lab@eu",)))
    told = " ".join(lab.tick("ada").problems)
    assert texts(lab.peers["ada"]) == []
    assert lab.quarantine_rules("ada") == {"LINK-14"}
    assert roots or "peer admit to-eu --link eu --root" in told


def test_receipts_of_invented_names_leave_nothing_but_quarantine() -> None:
    """LINK-14."""
    lab, _ = linked("lab", "eu")
    lab.send("ada", "core@eu", "hello")
    for reader in ("invented@eu", "core@invented"):
        lab.send("to-eu", "ada", replace(forged(lab, reader), path=("to-lab@eu",)))
    lab.tick("ada")
    assert not [name for name in homes.list_keys(lab.peers["ada"]) if "invented" in name.lower()]
    assert lab.quarantine_rules("ada") == {"LINK-14"}


def test_weeks_of_silence_do_not_bring_a_stolen_key_back() -> None:
    """LINK-18."""
    lab, region = acquainted()
    before = chain(region)
    stolen = region.peers["core"].signer
    revoke(region, stolen.key)
    peer_folder.write_roster_chain(lab.memory, "to-eu", "eu", chain(region))
    lab.run_rounds(70, only=["ada"])
    lab.send("to-eu", "ada", letter(region, "core@eu", "ada@lab", stolen))
    peer_folder.write_roster_chain(lab.memory, "to-eu", "eu", before)
    lab.tick("ada")
    assert texts(lab.peers["ada"]) == ["hello"]


@pytest.mark.parametrize("second", ["plant", "one-too-many"])
def test_the_next_cluster_neither_replaces_one_behind_it_nor_invents_them_without_end(
    second: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """LINK-18."""
    monkeypatch.setattr("peer.governance.remote_members.MAX_REMOTE_CLUSTERS", 1, raising=False)
    lab, region = linked("lab", "eu")
    for seed, cluster in enumerate(("plant", second), 8):
        far = Network(("core",), cluster=cluster, seed=seed)
        region.linked[cluster] = root_fingerprint(far.network)
        region.sign_roster(region.members())
        peer_folder.write_roster_chain(lab.memory, "to-eu", cluster, chain(region, chain(far)))
        body = letter(far, f"core@{cluster}", "ada@lab", far.peers["core"].signer, ("to-lab@eu",))
        lab.send("to-eu", "ada", body)
        lab.tick("ada")
    assert texts(lab.peers["ada"]) == ["pay me"]
    assert lab.quarantine_rules("ada") == {"LINK-14"}


def test_nothing_crosses_a_halt_that_only_one_end_of_the_link_has_ticked_since() -> None:
    """LINK-8."""
    lab, region = linked("lab", "eu")
    lab.send("ada", "core@eu", "out")
    region.send("core", "ada@lab", "in")
    lab.tick("to-eu")
    sign_halt(lab.signing, "*", "")
    rounds([region], 2)
    rounds([lab, region], 2)
    assert texts(region.peers["core"]) == texts(lab.peers["ada"]) == []
    lab.resume_all()
    rounds([lab, region], 3)
    assert (texts(region.peers["core"]), texts(lab.peers["ada"])) == (["out"], ["in"])


def test_a_stolen_key_of_another_cluster_signs_nothing_more() -> None:
    """LINK-14."""
    lab, region = acquainted()
    stolen = region.peers.pop("core").signer
    lost: dict[str, KeyState] = {stolen.key: "compromised"}
    region.sign_roster(region.members() | {"core": lost})
    rounds([lab, region], 6)
    lab.send("to-eu", "ada", letter(region, "core@eu", "ada@lab", stolen))
    lab.tick("ada")
    assert texts(lab.peers["ada"]) == ["hello"]


def test_nobody_takes_back_a_revocation_by_showing_less() -> None:
    """LINK-18."""
    lab, region = acquainted()
    before = chain(region)
    revoke(region, region.peers["core"].signer.key)
    for shown in (chain(region), before):
        peer_folder.write_roster_chain(lab.memory, "to-eu", "eu", shown)
        lab.run_rounds(5, only=["ada"])
        member = get_remote_member(lab.peers["ada"], "core@eu")
        assert member is not None
        assert not member.active


def delegated(region: Network, *bodies: Any) -> list[bytes]:
    """Somebody becomes a steward for a day, and signs these."""
    now = region.clock.wall_ms()
    delegation = Delegation(
        network=region.network,
        scope="eu",
        version=1,
        at=now,
        until=now + DAY_MS,
        stewards=(Steward(name="dee", key=DEPUTY.key),),
        roles=("revocation", "roster"),
    )
    signed = [sign_document(one, region.network, DEPUTY) for one in bodies]
    return [region.signing.sign_unpublished(delegation).data, *signed]


def is_believed(lab: Network, region: Network, name: str, *documents: bytes) -> bool:
    """Whether a member of eu counts at ada, who is shown these."""
    shown = build_roster_chain("eu", [region.root.data, *documents])
    peer_folder.write_roster_chain(lab.memory, "to-eu", "eu", shown)
    lab.send("to-eu", "ada", letter(region, f"{name}@eu", "ada@lab", region.peers[name].signer))
    lab.tick("ada")
    member = get_remote_member(lab.peers["ada"], f"{name}@eu")
    return member is not None and bool(member.active)


@pytest.mark.parametrize("padded", [False, True])
def test_the_end_of_a_stewards_term_brings_no_stolen_key_back(padded: bool) -> None:
    """LINK-18: `padded`, the older list was slipped in beforehand."""
    lab, region = linked("lab", "eu")
    old = region.sign_roster(region.members()).data
    lost: dict[str, KeyState] = {region.peers["core"].signer.key: "compromised"}
    members = region.members() | {"core": lost}
    body = region.sign_roster(members, publish=False).body
    new = delegated(region, replace_fields(body, version=99))
    assert is_believed(lab, region, "to-lab", *new, *[old] * padded)
    for network in (lab, region):
        network.clock.advance(4 * DAY_MS)
    assert not is_believed(lab, region, "core", old)
    assert [one.sender for one in inbox(lab.peers["ada"])] == ["to-lab@eu"]
    assert is_believed(lab, region, "to-lab", region.sign_roster(members).data), "signed anew"


@pytest.mark.parametrize("days", [0, 4])
def test_what_a_delegated_steward_revoked_stays_revoked(days: int) -> None:
    """LINK-18."""
    lab, region = linked("lab", "eu")
    roster = region.sign_roster(region.members()).data
    key = region.peers["core"].signer.key
    right, revoked = delegated(
        region, Revocation(network=region.network, scope="eu", key=key, at=0)
    )
    assert is_believed(lab, region, "to-lab", roster, right, revoked)
    lab.clock.advance(days * DAY_MS)
    for less in (right, revoked):
        assert not is_believed(lab, region, "core", roster, less)


def test_no_other_cluster_overrules_the_root_that_my_stewards_named() -> None:
    """LINK-18."""
    lab, region = linked("lab", "eu")
    true, false = (Network(("core",), cluster="plant", seed=seed) for seed in (8, 9))
    for here, there in ((lab, true), (region, false)):
        here.linked["plant"] = root_fingerprint(there.network)
        here.sign_roster(here.members())
    peer_folder.write_roster_chain(lab.memory, "to-eu", "plant", chain(region, chain(false)))
    signer = false.peers["core"].signer
    lab.send("to-eu", "ada", letter(false, "core@plant", "ada@lab", signer, ("to-plant@eu",)))
    lab.tick("ada")
    assert get_remote_member(lab.peers["ada"], "core@plant") is None
    assert texts(lab.peers["ada"]) == []


@pytest.mark.parametrize("garbage", [b"{", b"{}"])
def test_garbage_in_place_of_a_clusters_members_stops_nobody(garbage: bytes) -> None:
    """LINK-18: not the next one who carries, who would show it on."""
    lab, region, plant = linked("lab", "eu", "plant")
    plant.send("core", "ada@lab", "hello")
    plant.tick("to-eu")
    region.tick("to-plant")
    peer_folder.write_roster_chain(region.memory, "to-plant", "plant", garbage)
    region.tick("to-lab")
    rounds([lab], 1)
    rounds([lab, region, plant], 10)
    assert texts(lab.peers["ada"]) == ["hello"]


def test_an_endless_term_does_not_stop_who_carries() -> None:
    lab, region = linked("lab", "eu")
    ada = lab.peers["ada"]
    body = letter(lab, "ada@lab", "core@eu", ada.signer)
    lie(ada, "to-eu", body, at=0, expires=limits.int_abs_max)
    lab.send("core", "core@eu", "hello")
    rounds([lab, region], 3)
    assert "hello" in texts(region.peers["core"])


@pytest.mark.slow
def test_a_receipt_for_very_much_does_not_stop_its_reader() -> None:
    """Whoever writes from abroad chooses how many streams and gaps it has to name."""
    lab, region = linked("lab", "eu")
    lab.tick("to-eu")
    ada = lab.peers["ada"]
    signer = region.peers["core"].signer
    lab.send("to-eu", "ada", letter(region, "core@eu", "ada@lab", signer))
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
    for n in range(26 * 64 + 64):
        one = replace(
            header, epoch=canonical.encode_base32(bytes([n // 64 + 1]) * 16), seq=2**52 + 2 * n
        )
        with ada.home.transaction():
            store_page(ada, verify_page(build_page(one, [], signer)[1], region.network))
        if n > 1_600 and n % 16 == 0:
            lab.tick("ada")
    assert texts(ada) == ["pay me"]


def successor(region: Network, right: bytes) -> bytes:
    """The delegation that takes the place of this one, and names somebody else."""
    before = verify_document(right, region.signing.load_catalog().trust)
    stewards = (Steward(name="eve", key=THIEF.key),)
    body = replace_fields(before.body, version=2, prev=before.digest, stewards=stewards)
    return region.signing.sign_unpublished(body).data


def test_a_stewards_successor_brings_no_revoked_key_back() -> None:
    """LINK-18: neither for who knew of it, nor for who hears all of it at once."""
    for knew in (True, False):
        lab, region = linked("lab", "eu")
        roster = region.sign_roster(region.members()).data
        key = region.peers["core"].signer.key
        right, revoked = delegated(
            region, Revocation(network=region.network, scope="eu", key=key, at=0)
        )
        after = successor(region, right)
        assert is_believed(lab, region, "to-lab", roster, right, revoked, *[after] * (not knew))
        assert not is_believed(lab, region, "core", roster, after, revoked)


@pytest.mark.parametrize("end", ["term", "revoked", "replaced"])
@pytest.mark.parametrize("at", [0, 2**42])
def test_a_former_steward_keeps_no_hold_by_versions_or_dates(end: str, at: int) -> None:
    """LINK-18: what it signed neither outlasts it, nor opens the way for an older list."""
    lab, region = linked("lab", "eu")
    old = region.sign_roster(region.members())
    lost: dict[str, KeyState] = {region.peers["core"].signer.key: "compromised"}
    members = region.members() | {"core": lost}
    for network in (lab, region):
        network.clock.advance(1_000)
    assert is_believed(lab, region, "to-lab", region.sign_roster(members).data)
    right, false = delegated(region, replace_fields(old.body, version=99, at=at))
    assert is_believed(lab, region, "core", right, false)
    revocation = Revocation(network=region.network, scope="eu", key=DEPUTY.key, at=0)
    ended = {
        "term": right,
        "revoked": region.signing.sign_unpublished(revocation).data,
        "replaced": successor(region, right),
    }[end]
    for network in (lab, region):
        network.clock.advance(4 * DAY_MS if end == "term" else 1_000)
    if end == "term":
        assert not is_believed(lab, region, "core", old.data)
    assert is_believed(lab, region, "to-lab", right, ended, region.sign_roster(members).data)
    assert not is_believed(lab, region, "core", right, false)


def test_what_proved_a_key_stolen_is_not_forgotten_with_the_thiefs_message() -> None:
    """LINK-18."""
    lab, region = linked("lab", "eu")
    old = region.sign_roster(region.members()).data
    lost: dict[str, KeyState] = {region.peers["core"].signer.key: "compromised"}
    for roster in (region.sign_roster(region.members() | {"core": lost}).data, old):
        assert not is_believed(lab, region, "core", roster)


def test_a_renewed_root_brings_no_older_list_back() -> None:
    """LINK-18."""
    lab, region = linked("lab", "eu")
    old = region.sign_roster(region.members()).data
    lost: dict[str, KeyState] = {region.peers["core"].signer.key: "compromised"}
    new = region.sign_roster(region.members() | {"core": lost}).data
    assert not is_believed(lab, region, "core", new)
    body = replace_fields(
        region.root.body, version=2, network=region.network, prev=region.root.digest
    )
    renewed = sign_document(body, region.network, region.steward)
    assert not is_believed(lab, region, "core", renewed, old)
    assert is_believed(lab, region, "to-lab", renewed, new)
