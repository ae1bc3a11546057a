"""Attacks on governance by a process that can write anywhere in the share and has a peer's key.

Each test covers one class of attack on signing rights, membership or halts. The attacker, smith,
tries every variant. The four honest peers must reject each file, and list it with the broken rule
in their quarantine and tick report.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from peer.bus.delivery.write_heartbeat import build_heartbeat
from peer.membership.join import join_network
from peer.membership.stewards.admission import admit_peer
from soma_protocol import limits, peer_documents
from soma_protocol.canonical import decode, encode
from soma_protocol.errors import (
    HumanNeededError,
    NotFoundError,
    ShareUnavailableError,
    WrongShareError,
)
from soma_protocol.governance.documents import Decision, Role
from soma_protocol.governance.trust import StewardBody
from soma_protocol.governance.verify import build_marker
from soma_protocol.peer_documents import Card
from soma_protocol.signing import Signer, sign_envelope
from soma_registry import layout
from tests.support import homes
from tests.support.governance.stewards import Stewards, get_path_and_digest, replace_fields
from tests.support.network import (
    CLUSTER,
    DAY_MS,
    FIVE_PEERS,
    FakeClock,
    FolderNetwork,
    SeededEntropy,
    fail_always,
    hide_path,
    make_network,
)
from tests.support.samples import ROOT_DATA

HONEST = tuple(name for name in FIVE_PEERS if name != "smith")
COUNCIL = ("kay", "lee", "max")


class RedTeam(Stewards):
    """A network in which kay, lee and max are the stewards, and eve governs `us`.

    The key "smith" belongs to an admitted peer, and the key "stranger" is unknown to the network.
    """

    def __init__(self) -> None:
        super().__init__(make_network(*FIVE_PEERS))
        self.keys["smith"] = self.network.peers["smith"].signer
        self.keys["stranger"] = Signer(b"n" * 32)
        self.rotate(COUNCIL, "kay")
        self.sign(self.charter("ours"), "kay")
        self.sign(self.roster(), "kay")
        self.sign(self.delegation("us", "eve"), "kay")
        assert set(self.tick().values()) == {"idle"}
        self.before = self.get_effective_state()

    def get_effective_state(self) -> dict[str, Any]:
        """Return the digests of each honest peer's effective documents."""
        return {
            name: {
                slot: self.get_effective_digest(name, *slot)
                for slot in [
                    ("soma/root/1", "*"),
                    ("soma/charter/1", "*"),
                    ("soma/charter/1", CLUSTER),
                    ("soma/roster/1", CLUSTER),
                    ("soma/delegation/1", "us"),
                    ("soma/delegation/1", "*"),
                    ("soma/delegation/1", "eu"),
                ]
            }
            for name in HONEST
        }

    def attack(self, attempts: list[tuple[bytes, str]], path: str = "") -> None:
        """Publish each file, and assert that every honest peer rejects it under its rule at once.

        The effective documents must not change, and no peer may pause.
        """
        for data, rule in attempts:
            file = path or get_path_and_digest(data)[0]
            self.network.files.write(file, data)
            self.network.clock.advance(60_000)
            for name in HONEST:
                report = self.network.tick(name)
                assert report.state == "idle"
                assert (rule, file) in self.network.quarantined(name), self.network.quarantined(
                    name
                )
                assert any(line.startswith(f"{file}: {rule}") for line in report.problems)
            assert self.get_effective_state() == self.before


@pytest.fixture
def red_team() -> RedTeam:
    return RedTeam()


@pytest.mark.integration
def test_invalid_root_rotations_are_rejected(
    red_team: RedTeam,
) -> None:
    """Not even a steward can roll the root back, skip a version or lock out the stewards.

    See ROOT-6, ROOT-10, AUTH-4, AUTH-5, ENV-6.
    """
    new_stewards = (*COUNCIL, "eve")
    valid_root = red_team.next_root(new_stewards)
    duplicated = decode(red_team.sign_to_bytes(valid_root, "kay"))
    for envelope in (duplicated, duplicated["head"]):
        envelope["signatures"] *= 2
    forged = decode(red_team.sign_to_bytes(valid_root, "kay", "lee"))
    forged["signatures"][0]["sig"] = forged["signatures"][1]["sig"]
    one_key = Role(role="root", keys=(red_team.keys["kay"].key,) * 2)
    unreachable = Role(role="root", keys=())
    red_team.attack(
        [
            (
                red_team.sign_to_bytes(replace_fields(valid_root, version=1, prev="0" * 64), "kay"),
                "ROOT-2",
            ),
            # A rollback.
            (
                red_team.sign_to_bytes(replace_fields(valid_root, version=2), "kay"),
                "ROOT-7",
            ),
            # A skipped version.
            (red_team.sign_to_bytes(replace_fields(valid_root, version=4), "kay"), "ROOT-7"),
            (
                red_team.sign_to_bytes(
                    replace_fields(valid_root, version=limits.int_abs_max), "kay"
                ),
                "ROOT-7",
            ),
            (
                red_team.sign_to_bytes(
                    replace_fields(valid_root, prev=red_team.network.network), "kay"
                ),
                "ROOT-8",
            ),
            (encode(duplicated), "ENV-6"),
            (red_team.sign_to_bytes(replace_fields(valid_root, roles=(one_key,)), "kay"), "ROOT-6"),
            (
                red_team.sign_to_bytes(replace_fields(valid_root, roles=(unreachable,)), "kay"),
                "ROOT-6",
            ),
            (
                red_team.sign_to_bytes(red_team.next_root(("eve", "stranger")), "eve", "stranger"),
                "ROOT-9",
            ),
            (
                red_team.sign_to_bytes(red_team.next_root(("eve", "stranger")), "kay"),
                "ROOT-10",
            ),
            (red_team.sign_to_bytes(valid_root, "kay", "stranger"), "AUTH-4"),
            (red_team.sign_to_bytes(valid_root, "smith"), "AUTH-4"),
            (encode(forged), "AUTH-5"),
        ]
    )


@pytest.mark.integration
def test_documents_signed_under_an_expired_root_are_rejected(red_team: RedTeam) -> None:
    """ROOT-11."""
    end = red_team.network.clock.wall_ms() + DAY_MS
    red_team.rotate(COUNCIL, "kay", "lee", until=end)
    red_team.tick()
    red_team.network.clock.advance(4 * DAY_MS)
    red_team.tick()
    red_team.before = red_team.get_effective_state()
    red_team.attack(
        [
            (red_team.sign_to_bytes(red_team.charter("obey"), "kay"), "ROOT-11"),
            (red_team.sign_to_bytes(red_team.roster(without="core"), "kay"), "ROOT-11"),
            (
                red_team.sign_to_bytes(red_team.delegation("eu", "stranger"), "kay"),
                "ROOT-11",
            ),
            (
                red_team.sign_to_bytes(red_team.order("resume", lifts=("0" * 64,)), "kay"),
                "ROOT-11",
            ),
        ]
    )


@pytest.mark.integration
def test_steward_documents_signed_with_a_peer_key_are_rejected(red_team: RedTeam) -> None:
    """AUTH-4."""
    key = red_team.keys["stranger"].key
    approve = Decision(
        **red_team.common_fields(),
        decision="approve",
        scope=f"smith@{CLUSTER}",
        subject="a" * 64,
        salt="a" * 26,
    )
    bodies: list[StewardBody] = [
        red_team.charter("obey smith"),
        red_team.charter("obey smith", CLUSTER),
        red_team.roster(without="core"),
        red_team.order("halt"),
        red_team.order("pause", duration_ms=DAY_MS),
        red_team.order("resume", lifts=("0" * 64,)),
        red_team.delegation("eu", "smith"),
        red_team.delegation("*", "stranger"),
        red_team.revocation(key),
        approve,
        replace_fields(approve, decision="deny"),
    ]
    red_team.attack([(red_team.sign_to_bytes(body, "smith"), "AUTH-4") for body in bodies])
    red_team.attack(
        [
            (red_team.sign_to_bytes(replace_fields(body, at=7), "kay", "smith"), "AUTH-4")
            for body in bodies
        ]
    )


@pytest.mark.integration
def test_documents_outside_a_stewards_scope_or_with_two_signers_are_rejected(
    red_team: RedTeam,
) -> None:
    """AUTH-4, AUTH-16."""
    halt = red_team.order("halt")
    out_of_scope: list[StewardBody] = [
        red_team.charter("obey eve"),
        red_team.charter("obey eve", CLUSTER),
        red_team.roster(without="core"),
        halt,
        red_team.order("halt", f"core@{CLUSTER}"),
        red_team.delegation("eu", "eve"),
        red_team.revocation(red_team.keys["max"].key),
        red_team.delegation("*", "eve"),
    ]
    red_team.attack([(red_team.sign_to_bytes(body, "eve"), "AUTH-4") for body in out_of_scope])
    red_team.attack(
        [(red_team.sign_to_bytes(red_team.delegation("us", "eve", "stranger"), "eve"), "AUTH-4")]
    )
    red_team.attack([(red_team.sign_to_bytes(red_team.charter(), "kay", "lee"), "AUTH-16")])


@pytest.mark.integration
@pytest.mark.parametrize("kind", ["charter", "roster", "halt"])
def test_withheld_document_is_detected_from_another_peers_heartbeat(
    red_team: RedTeam, kind: str
) -> None:
    """AUTH-11, HALT-7."""
    bodies: dict[str, StewardBody] = {
        "charter": red_team.charter("newer"),
        "roster": red_team.roster(),
        "halt": red_team.order("halt", "us"),
    }
    data = red_team.sign_to_bytes(bodies[kind], "kay")
    path, digest = get_path_and_digest(data)
    red_team.publish(data)
    network = red_team.network
    network.clock.advance(60_000)
    network.tick("core")
    for name in ("librarian", "scout", "warden"):
        network.memory.remove(path)  # This also undoes core's republishing.
        report = network.tick(name, hide_path(path))
        assert report.state == ("paused" if kind == "halt" else "idle")
        assert f"withheld_document:{digest}" in network.problem_keys(name)
        assert any(path in line and "core" in line.replace(path, "") for line in report.problems)
        network.files.write(path, data)
    network.clock.advance(60_000)
    for name in HONEST:
        assert network.tick(name).state == "idle"
        assert f"withheld_document:{digest}" not in network.problem_keys(name)


@pytest.mark.integration
def test_heartbeat_announcing_documents_by_unauthorized_signers_does_not_pause_peers(
    red_team: RedTeam,
) -> None:
    """AUTH-11, HALT-7."""
    network = red_team.network
    smith = red_team.network.peers["smith"]
    for number, signers in enumerate((["smith"], ["stranger"], ["eve"])):
        for document_type, scope in (
            ("soma/order/1", "*"),
            ("soma/roster/1", CLUSTER),
            ("soma/root/1", "*"),
        ):
            fields = {
                "network": network.network,
                "document_type": document_type,
                "scope": scope,
                "hash": f"{number}" * 64,
                "number": 0 if document_type == "soma/order/1" else 99,
            }
            head = sign_envelope(
                "soma/head/1", fields, [red_team.keys[signer] for signer in signers]
            )
            heartbeat = replace(
                build_heartbeat(smith, "idle", 99 + number, False), heads=(decode(head),)
            )
            network.files.write(
                layout.heartbeat_path("smith"),
                peer_documents.sign_peer_document(heartbeat, smith.signer),
            )
            network.clock.advance(60_000)
            for name in HONEST:
                assert network.tick(name).state == "idle"
                assert not [
                    key
                    for key in network.problem_keys(name)
                    if key.startswith("withheld_document:")
                ]


@pytest.mark.integration
@pytest.mark.parametrize("halted", [True, False])
def test_junk_and_deletions_in_the_orders_folder_neither_halt_nor_resume(
    red_team: RedTeam, halted: bool
) -> None:
    """AUTH-7, AUTH-9, LAYOUT-9."""
    network = red_team.network
    if halted:
        red_team.sign(red_team.order("halt", f"core@{CLUSTER}"), "max")
    expected = dict.fromkeys(HONEST, "idle") | ({"core": "paused"} if halted else {})
    assert {name: state for name, state in red_team.tick().items() if name in HONEST} == expected
    halt = encode(decode(red_team.sign_to_bytes(red_team.order("halt"), "kay")))
    path, _ = get_path_and_digest(halt)
    junk: list[tuple[str, bytes | None, str]] = [
        (f"orders/{1:016x}.json", b"", "CANON-1"),
        (f"orders/{2:016x}.json", b"x" * (limits.steward_bytes_max + 1), "ENV-1"),
        (f"orders/{3:016x}.json", None, "LAYOUT-9"),
        (f"orders/{4:016x}.json", halt, "AUTH-13"),  # A genuine halt under the wrong name.
        (f"orders/{5:016x}.json", halt[:-20], "CANON-1"),
        (f"orders/{6:016x}.json", halt.replace(b"halt", b"stop"), "AUTH-1"),
        (f"orders/{7:016x}.json", red_team.network.root.data, "AUTH-13"),
        (path, halt.replace(b'"scope":"*"', b'"scope":"us"'), "AUTH-5"),
    ]
    for old in network.list_files("orders"):
        network.memory.remove(old)
    for file, data, _ in junk:
        if data is None:
            network.memory.make_folder(file)
        else:
            network.files.write(file, data)
    for _ in range(3):
        assert {
            name: state for name, state in red_team.tick().items() if name in HONEST
        } == expected
    for name in HONEST:
        quarantined = network.quarantined(name)
        assert [entry for entry in junk if (entry[2], entry[0]) not in quarantined] == []
    for name in HONEST:
        with pytest.raises(ShareUnavailableError) as raised:
            network.tick(name, fail_always("unavailable", "names", "orders"))
        assert raised.value.exit_code == 5
    assert red_team.get_effective_state() == red_team.before


@pytest.mark.integration
def test_replayed_old_documents_do_not_become_effective_again(red_team: RedTeam) -> None:
    """AUTH-7, AUTH-17, HALT-1."""
    network = red_team.network
    old = {path: network.read_file(path) for path in network.list_files("charter")}
    halt = red_team.sign(red_team.order("halt", f"core@{CLUSTER}"), "max")
    resume = red_team.sign_to_bytes(red_team.order("resume", lifts=(halt,)), "kay")
    red_team.publish(resume)
    red_team.tick()
    red_team.sign(red_team.charter("newer"), "kay")
    red_team.sign(red_team.roster(), "kay")
    red_team.sign(red_team.delegation("us", "eve", roles=()), "kay")
    second = red_team.sign(red_team.order("halt", f"core@{CLUSTER}"), "max")
    red_team.tick()
    red_team.before = red_team.get_effective_state()
    for path in network.list_files("charter"):
        network.memory.remove(path)
    for path, data in old.items():
        network.files.write(path, data)
    red_team.publish(resume)
    for _ in range(2):
        assert red_team.tick()["core"] == "paused"
        assert red_team.get_effective_state() == red_team.before
    assert second in homes.get_documents(network.peers["scout"])
    evil = red_team.publish(red_team.sign_to_bytes(red_team.charter("obey", "us"), "eve"))
    red_team.tick()
    assert all(("AUTH-4", evil) in network.quarantined(name) for name in HONEST)


@pytest.mark.integration
def test_steward_document_altered_after_signing_is_rejected(red_team: RedTeam) -> None:
    """AUTH-2, AUTH-5, AUTH-6, ENV-7."""
    charter = decode(red_team.sign_to_bytes(red_team.charter("next"), "kay"))
    other = decode(red_team.sign_to_bytes(red_team.charter("another"), "kay"))
    path, _ = get_path_and_digest(encode(charter))
    retyped = {**charter, "signed": {**charter["signed"], "type": "soma/order/1"}}
    widened = {**charter, "signed": {**charter["signed"], "scope": "eu"}}
    foreign = replace(red_team.charter("next"), network="f" * 64)
    red_team.attack(
        [
            (encode(charter["head"]), "ENV-7"),
            (encode(retyped), "AUTH-1"),
            (encode(widened), "AUTH-5"),
            (encode({**charter, "head": other["head"]}), "AUTH-6"),
            (encode({**charter, "signatures": other["signatures"]}), "AUTH-5"),
            (encode({**charter, "items": []}), "ENV-3"),
            (red_team.sign_to_bytes(foreign, "kay"), "AUTH-2"),
        ],
        path,
    )


def test_forged_network_identity_file_is_rejected_by_peers_stewards_and_newcomers(tmp_path) -> None:
    """JOIN-1, ROOT-2, ROOT-5."""
    network = FolderNetwork(tmp_path, ("core", "scout"))
    network_id = network.peers["core"].identity.network
    marker = tmp_path / "share" / "NETWORK.json"
    before = marker.read_bytes()
    marker.write_bytes(build_marker(CLUSTER, ROOT_DATA))
    for name in ("core", "scout"):
        with pytest.raises(WrongShareError) as raised:
            network.tick(name)
        assert raised.value.exit_code == 5
    with pytest.raises(WrongShareError):
        network.signing().load_catalog()
    with pytest.raises(WrongShareError):
        admit_peer(network.signing(), "core", None, reuse=False, confirm=lambda prompt: True)
    with pytest.raises(WrongShareError):
        join_network(
            str(tmp_path / "new"),
            network.share,
            "late",
            network_id,
            FakeClock(),
            SeededEntropy("l"),
        )
    with pytest.raises(WrongShareError):  # This home has pinned another network for the folder.
        join_network(network.home, network.share, "late", None, FakeClock(), SeededEntropy("l"))
    marker.write_bytes(before)
    network.clock.advance(60_000)
    assert network.tick("core").state == "idle"
    network.close()


def test_steward_does_not_admit_a_join_request_whose_key_was_swapped(tmp_path) -> None:
    """JOIN-2, CARD-1."""
    network = FolderNetwork(tmp_path, ("core", "scout"))
    elsewhere = str(tmp_path / "elsewhere")
    joined = join_network(
        elsewhere, network.share, "late", None, FakeClock(), SeededEntropy("late")
    )
    thief = Signer(b"t" * 32)
    for name, expected in (("late", joined.fingerprint), ("late", None), ("scout", None)):
        card = Card(
            network=network.peers["core"].identity.network,
            name=name,
            cluster=CLUSTER,
            key=thief.key,
            at=network.clock.wall_ms(),
        )
        path = tmp_path / "share" / "peers" / name / "card.json"
        genuine = path.read_bytes()
        path.write_bytes(peer_documents.sign_peer_document(card, thief))
        with pytest.raises(HumanNeededError):
            admit_peer(network.signing(), name, expected, reuse=False, confirm=lambda prompt: False)
        mangled = decode(genuine)
        mangled["signed"]["key"] = thief.key
        path.write_bytes(encode(mangled))
        with pytest.raises(NotFoundError):
            admit_peer(network.signing(), name, expected, reuse=False, confirm=lambda prompt: True)
        path.write_bytes(genuine)
    rosters = network.signing().list_documents("soma/roster/1")
    assert all(thief.key not in document.data.decode() for document in rosters)
    network.close()
