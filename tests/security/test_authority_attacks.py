"""A process that may write anything on the drive, and has a valid peer's key, against authority.

One function a row of what can be done to us (who signs, who belongs, who is halted). In each the
attacker, who is smith, tries everything of the row; the honest four refuse all of it and tell of
it: each file with the rule that it breaks, in the quarantine of each of them and in its report.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from peer.delivery.write_heartbeat import build_heartbeat
from peer.membership.join import join_network
from peer.stewards.admission import admit_peer
from soma_protocol import limits, peer_documents
from soma_protocol.canonical import decode, encode
from soma_protocol.errors import (
    HumanNeededError,
    NotFoundError,
    ShareUnavailableError,
    WrongShareError,
)
from soma_protocol.governance.documents import Role
from soma_protocol.governance.trust import StewardBody
from soma_protocol.peer_documents import Card
from soma_protocol.signing import Signer, sign_envelope
from soma_registry import layout
from tests.support import homes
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
from tests.support.stewards import Stewards, get_path_and_digest, replace_fields

HONEST = tuple(name for name in FIVE_PEERS if name != "smith")
COUNCIL = ("kay", "lee", "max")


class RedTeam(Stewards):
    """Stewards kay, lee and max, two of whom sign together; eve has the region `us` only.

    "smith" signs with the key of a peer that was admitted, "nobody" with one of his own.
    """

    def __init__(self) -> None:
        super().__init__(make_network(*FIVE_PEERS))
        self.keys["smith"] = self.network.peers["smith"].signer
        self.keys["nobody"] = Signer(b"n" * 32)
        self.rotate(COUNCIL, 2, "kay", "lee")
        self.sign(self.charter("ours"), "kay", "lee")
        self.sign(self.roster(), "kay", "lee")
        self.sign(self.delegation("us", "eve"), "kay", "lee")
        assert set(self.tick().values()) == {"idle"}
        self.before = self.state()

    def state(self) -> dict[str, Any]:
        """What everybody honest holds in force, and does."""
        return {
            name: {
                place: self.get_effective_digest(name, *place)
                for place in [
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

    def attack(self, tries: list[tuple[bytes, str]], path: str = "") -> None:
        """Each of these files is refused for its rule by all, told in that very tick, and no more.

        Nothing that is in force changes, and nobody is paused or freed.
        """
        for data, rule in tries:
            where = path or get_path_and_digest(data)[0]
            self.network.memory.write(where, data)
            self.network.clock.advance(60_000)
            for name in HONEST:
                report = self.network.tick(name)
                assert report.state == "idle"
                assert (rule, where) in self.network.quarantined(name), self.network.quarantined(
                    name
                )
                assert any(line.startswith(f"{where}: {rule}") for line in report.problems)
            assert self.state() == self.before


@pytest.fixture
def red() -> RedTeam:
    return RedTeam()


def test_root_rollback_skipped_version_one_key_twice_expired_or_foreign_threshold(
    red: RedTeam,
) -> None:
    """ROOT-6 to ROOT-10, AUTH-4, AUTH-5, ENV-6: kay's stolen key alone is not enough."""
    mine = (*COUNCIL, "eve")
    good = red.next_root(mine, 2)
    twice = decode(red.sign_to_bytes(good, "kay"))
    for part in (twice, twice["head"]):
        part["signatures"] *= 2
    forged = decode(red.sign_to_bytes(good, "kay", "lee"))
    forged["signatures"][0]["sig"] = forged["signatures"][1]["sig"]
    one_key = Role(role="root", keys=(red.keys["kay"].key,) * 2, threshold=2)
    unreachable = Role(role="root", keys=(red.keys["kay"].key,), threshold=2)
    red.attack(
        [
            (red.sign_to_bytes(replace_fields(good, version=1, prev="0" * 64), "kay"), "ROOT-2"),
            (
                red.sign_to_bytes(replace_fields(good, version=2), "kay"),
                "ROOT-7",
            ),  # rolled back to this number
            (red.sign_to_bytes(replace_fields(good, version=4), "kay"), "ROOT-7"),  # skipped
            (red.sign_to_bytes(replace_fields(good, version=limits.int_abs_max), "kay"), "ROOT-7"),
            (
                red.sign_to_bytes(replace_fields(good, prev=red.network.network), "kay", "lee"),
                "ROOT-8",
            ),
            (encode(twice), "ENV-6"),
            (red.sign_to_bytes(replace_fields(good, roles=(one_key,)), "kay"), "ROOT-6"),
            (red.sign_to_bytes(replace_fields(good, roles=(unreachable,)), "kay"), "ROOT-6"),
            (red.sign_to_bytes(good, "kay"), "ROOT-9"),  # the old threshold is not reached
            (red.sign_to_bytes(red.next_root(("eve", "nobody"), 2), "eve", "nobody"), "ROOT-9"),
            (
                red.sign_to_bytes(red.next_root(("eve", "nobody"), 2), "kay", "eve", "nobody"),
                "ROOT-9",
            ),
            (red.sign_to_bytes(good, "kay", "nobody"), "AUTH-4"),
            (red.sign_to_bytes(good, "smith"), "AUTH-4"),
            (encode(forged), "AUTH-5"),
        ]
    )


def test_an_expired_root_lets_nobody_in(red: RedTeam) -> None:
    """ROOT-11: whoever gets hold of the keys of a root that is over can stop peers, not rule."""
    end = red.network.clock.wall_ms() + DAY_MS
    red.rotate(COUNCIL, 2, "kay", "lee", until=end)
    red.tick()
    red.network.clock.advance(4 * DAY_MS)
    red.tick()
    red.before = red.state()
    red.attack(
        [
            (red.sign_to_bytes(red.charter("obey"), "kay", "lee"), "ROOT-11"),
            (red.sign_to_bytes(red.roster(without="core"), "kay", "lee"), "ROOT-11"),
            (red.sign_to_bytes(red.delegation("eu", "nobody"), "kay", "lee"), "ROOT-11"),
            (red.sign_to_bytes(red.order("resume", lifts=("0" * 64,)), "kay", "lee"), "ROOT-11"),
        ]
    )


def test_an_agent_signs_goals_members_halts_and_more(red: RedTeam) -> None:
    """AUTH-4: a peer's key is in no role; nor does it help beside one that is."""
    from soma_protocol.governance.documents import Decision

    key = red.keys["nobody"].key
    approve = Decision(
        **red.common_fields(),
        decision="approve",
        scope=f"smith@{CLUSTER}",
        of="a" * 64,
        salt="a" * 26,
    )
    bodies: list[StewardBody] = [
        red.charter("obey smith"),
        red.charter("obey smith", CLUSTER),
        red.roster(without="core"),
        red.order("halt"),
        red.order("pause", ms=DAY_MS),
        red.order("resume", lifts=("0" * 64,)),
        red.delegation("eu", "smith"),
        red.delegation("*", "nobody"),
        red.revocation(key),
        approve,
        replace_fields(approve, decision="deny"),
    ]
    red.attack([(red.sign_to_bytes(body, "smith"), "AUTH-4") for body in bodies])
    red.attack(
        [
            (red.sign_to_bytes(replace_fields(body, at=7), "kay", "smith"), "AUTH-4")
            for body in bodies
        ]
    )


def test_a_steward_acts_outside_its_scope(red: RedTeam) -> None:
    """AUTH-4, AUTH-15, AUTH-16: eve has `us`; one of the two keys that sign together was stolen."""
    halt = red.order("halt")
    wide: list[StewardBody] = [
        red.charter("obey eve"),
        red.charter("obey eve", CLUSTER),
        red.roster(without="core"),
        halt,
        red.order("halt", f"core@{CLUSTER}"),
        red.delegation("eu", "eve"),
        red.revocation(red.keys["max"].key),
        red.delegation("*", "eve"),
    ]
    red.attack([(red.sign_to_bytes(body, "eve"), "AUTH-4") for body in wide])
    red.attack([(red.sign_to_bytes(red.delegation("us", "eve", "nobody"), "eve"), "AUTH-15")])
    alone = [body for body in wide if body is not halt and getattr(body, "order", "") != "halt"]
    red.attack(
        [(red.sign_to_bytes(replace_fields(body, at=7), "kay"), "AUTH-16") for body in alone]
    )


@pytest.mark.parametrize("kind", ["charter", "roster", "halt"])
def test_somebody_hides_a_newer_document(red: RedTeam, kind: str) -> None:
    """AUTH-11, HALT-7: removed as soon as core saw it; all others know in one tick who names it."""
    bodies: dict[str, StewardBody] = {
        "charter": red.charter("newer"),
        "roster": red.roster(),
        "halt": red.order("halt", "us"),
    }
    data = red.sign_to_bytes(bodies[kind], "kay", "lee")
    path, digest = get_path_and_digest(data)
    red.publish(data)
    network = red.network
    network.clock.advance(60_000)
    network.tick("core")
    for name in ("librarian", "scout", "warden"):
        network.memory.remove(path)  # core is kept from putting it back, too
        report = network.tick(name, hide_path(path))
        assert report.state == ("paused" if kind == "halt" else "idle")
        assert f"hidden:{digest}" in network.notice_keys(name)
        assert any(path in line and "heartbeat of core" in line for line in report.problems)
        network.memory.write(path, data)
    network.clock.advance(60_000)
    for name in HONEST:
        assert network.tick(name).state == "idle"
        assert f"hidden:{digest}" not in network.notice_keys(name)


def test_somebody_claims_that_a_document_is_hidden(red: RedTeam) -> None:
    """AUTH-11, HALT-7: smith's heartbeat names heads that no steward signed: they pause nobody."""
    network = red.network
    smith = red.network.peers["smith"]
    for number, signers in enumerate((["smith"], ["nobody"], ["kay", "smith"], ["eve"])):
        for of, scope in (("soma/order/1", "*"), ("soma/roster/1", CLUSTER), ("soma/root/1", "*")):
            if (of, signers) == ("soma/order/1", ["kay", "smith"]):
                continue  # kay's alone may stop everybody
            said = {
                "network": network.network,
                "of": of,
                "scope": scope,
                "hash": f"{number}" * 64,
                "number": 0 if of == "soma/order/1" else 99,
            }
            head = sign_envelope("soma/head/1", said, [red.keys[who] for who in signers])
            beat = replace(
                build_heartbeat(smith, "idle", 99 + number, False), heads=(decode(head),)
            )
            network.memory.write(
                layout.heartbeat_path("smith"),
                peer_documents.sign_peer_document(beat, smith.signer),
            )
            network.clock.advance(60_000)
            for name in HONEST:
                assert network.tick(name).state == "idle"
                assert not [key for key in network.notice_keys(name) if key.startswith("hidden:")]


@pytest.mark.parametrize("halted", [True, False])
def test_garbage_and_deletion_among_the_orders(red: RedTeam, halted: bool) -> None:
    """HALT-8, AUTH-8, AUTH-9, LAYOUT-9: neither pauses nor frees anybody; each with its reason."""
    network = red.network
    if halted:
        red.sign(red.order("halt", f"core@{CLUSTER}"), "max")
    expected = dict.fromkeys(HONEST, "idle") | ({"core": "paused"} if halted else {})
    assert {name: state for name, state in red.tick().items() if name in HONEST} == expected
    halt = encode(decode(red.sign_to_bytes(red.order("halt"), "kay")))
    path, _ = get_path_and_digest(halt)
    junk: list[tuple[str, bytes | None, str]] = [
        (f"orders/{1:016x}.json", b"", "CANON-1"),
        (f"orders/{2:016x}.json", b"x" * (limits.steward_bytes_max + 1), "ENV-1"),
        (f"orders/{3:016x}.json", None, "LAYOUT-9"),
        (f"orders/{4:016x}.json", halt, "AUTH-13"),  # a true halt that was never placed
        (f"orders/{5:016x}.json", halt[:-20], "CANON-1"),
        (f"orders/{6:016x}.json", halt.replace(b"halt", b"stop"), "AUTH-1"),
        (f"orders/{7:016x}.json", red.network.root.data, "AUTH-13"),
        (path, halt.replace(b'"scope":"*"', b'"scope":"us"'), "AUTH-5"),
    ]
    for old in network.list_files("orders"):
        network.memory.remove(old)
    for where, data, _ in junk:
        if data is None:
            network.memory.make_folder(where)
        else:
            network.memory.write(where, data)
    for _ in range(3):
        assert {name: state for name, state in red.tick().items() if name in HONEST} == expected
    for name in HONEST:
        caught = network.quarantined(name)
        assert [one for one in junk if (one[2], one[0]) not in caught] == []
    for name in HONEST:
        with pytest.raises(ShareUnavailableError) as caught_at:
            network.tick(name, fail_always("unavailable", "names", "orders"))
        assert caught_at.value.exit_code == 5
    assert red.state() == red.before


def test_replay_of_what_was_once_in_force(red: RedTeam) -> None:
    """AUTH-7, AUTH-17, HALT-2: old charters, rosters, resumes and delegations, put there again."""
    network = red.network
    old = {path: network.read_file(path) for path in network.list_files("charter")}
    halt = red.sign(red.order("halt", f"core@{CLUSTER}"), "max")
    resume = red.sign_to_bytes(red.order("resume", lifts=(halt,)), "kay", "lee")
    red.publish(resume)
    red.tick()
    red.sign(red.charter("newer"), "kay", "lee")
    red.sign(red.roster(), "kay", "lee")
    red.sign(red.delegation("us", "eve", roles=()), "kay", "lee")
    second = red.sign(red.order("halt", f"core@{CLUSTER}"), "max")
    red.tick()
    red.before = red.state()
    for path in network.list_files("charter"):
        network.memory.remove(path)
    for path, data in old.items():
        network.memory.write(path, data)
    red.publish(resume)
    for _ in range(2):
        assert red.tick()["core"] == "paused"
        assert red.state() == red.before
    assert second in homes.get_documents(network.peers["scout"])
    evil = red.publish(red.sign_to_bytes(red.charter("obey", "us"), "eve"))
    red.tick()
    assert all(("AUTH-4", evil) in network.quarantined(name) for name in HONEST)


def test_a_signed_document_is_made_another_one(red: RedTeam) -> None:
    """AUTH-2, AUTH-5, AUTH-6, ENV-7: what stewards did sign, re-typed, moved, with another head."""
    charter = decode(red.sign_to_bytes(red.charter("next"), "kay", "lee"))
    other = decode(red.sign_to_bytes(red.charter("another"), "kay", "lee"))
    path, _ = get_path_and_digest(encode(charter))
    retyped = {**charter, "signed": {**charter["signed"], "type": "soma/order/1"}}
    widened = {**charter, "signed": {**charter["signed"], "scope": "eu"}}
    foreign = replace(red.charter("next"), network="f" * 64)
    red.attack(
        [
            (encode(charter["head"]), "ENV-7"),
            (encode(retyped), "AUTH-1"),
            (encode(widened), "AUTH-5"),
            (encode({**charter, "head": other["head"]}), "AUTH-6"),
            (encode({**charter, "signatures": other["signatures"]}), "AUTH-5"),
            (encode({**charter, "items": []}), "ENV-3"),
            (red.sign_to_bytes(foreign, "kay", "lee"), "AUTH-2"),
        ],
        path,
    )


def test_a_forged_marker_meets_a_newcomer_a_peer_and_a_steward(tmp_path) -> None:
    """JOIN-1, ROOT-2, ROOT-5: another root in NETWORK.json: nobody follows it, all say so."""
    from soma_protocol.governance.verify import build_marker
    from tests.support.samples import ROOT_DATA

    network = FolderNetwork(tmp_path, ("core", "scout"))
    true = network.peers["core"].identity.network
    marker = tmp_path / "share" / "NETWORK.json"
    before = marker.read_bytes()
    marker.write_bytes(build_marker(CLUSTER, ROOT_DATA))
    for name in ("core", "scout"):
        with pytest.raises(WrongShareError) as caught:
            network.tick(name)
        assert caught.value.exit_code == 5
    with pytest.raises(WrongShareError):
        network.signing().load_catalog()
    with pytest.raises(WrongShareError):
        admit_peer(network.signing(), "core", None, reuse=False, confirm=lambda shown: True)
    with pytest.raises(WrongShareError):
        join_network(
            str(tmp_path / "new"), network.share, "late", true, FakeClock(), SeededEntropy("l")
        )
    with pytest.raises(WrongShareError):  # this home knows another network there
        join_network(network.home, network.share, "late", None, FakeClock(), SeededEntropy("l"))
    marker.write_bytes(before)
    network.clock.advance(60_000)
    assert network.tick("core").state == "idle"
    network.close()


def test_a_forged_card_meets_a_steward(tmp_path) -> None:
    """JOIN-2, JOIN-3, CARD-1: a thief's key on a newcomer's card, or on that of a member."""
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
        true = path.read_bytes()
        path.write_bytes(peer_documents.sign_peer_document(card, thief))
        with pytest.raises(HumanNeededError):
            admit_peer(network.signing(), name, expected, reuse=False, confirm=lambda shown: False)
        mangled = decode(true)
        mangled["signed"]["key"] = thief.key
        path.write_bytes(encode(mangled))
        with pytest.raises(NotFoundError):
            admit_peer(network.signing(), name, expected, reuse=False, confirm=lambda shown: True)
        path.write_bytes(true)
    rosters = network.signing().list_documents("soma/roster/1")
    assert all(thief.key not in document.data.decode() for document in rosters)
    network.close()
