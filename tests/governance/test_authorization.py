"""Promise 4: humans stay sovereign. What stewards signed holds, whatever happens to the share."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from peer.governance import authorization
from peer.governance.authorization import get_effective_document
from peer.membership.join import join_network
from peer.simulation.faulty_share import Fault
from peer.stewards.admission import admit_peer
from peer.stewards.halts import sign_halt, sign_resume
from peer.stewards.signing import SigningSession
from peer.stewards.store import FolderArchive
from peer.tick import routing
from soma_protocol.errors import (
    HumanNeededError,
    ShareError,
    ShareUnavailableError,
    UsageError,
    WrongShareError,
)
from soma_protocol.governance.documents import Charter, Goal, Order
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.messages import Question
from soma_protocol.signing import Signer
from soma_registry import layout
from tests.support import homes
from tests.support.network import (
    CLUSTER,
    FIVE_PEERS,
    WRITE_OPERATIONS,
    FakeClock,
    FolderNetwork,
    Killed,
    Network,
    SeededEntropy,
    fail_always,
    get_document_path,
    hide_path,
    make_insight,
    make_network,
)

SCOPES = ["*", "eu", CLUSTER, f"scout@{CLUSTER}"]


def _states(network: Network) -> dict[str, str]:
    network.clock.advance(3_600_000)
    return {name: network.tick(name).state for name in sorted(network.peers)}


# ------------------------------------------------------------------------------ halts


def test_a_note_to_a_halted_peer_is_kept_and_not_processed() -> None:
    """HALT-4: not even what nothing is to be done about."""
    network = make_network()
    sign_halt(network.signing, "*", "too warm")
    network.put_in_inbox("scout", *network.forge_page("core", "scout", ["a note"])[:2])
    (report,) = network.run_rounds(1, only=["scout"])
    assert (report.state, report.received, report.processed) == ("paused", 1, 0)
    assert network.processed("scout") == []


@pytest.mark.parametrize("scope", SCOPES)
def test_a_halted_peer_reads_and_beats_and_does_nothing_else(scope: str) -> None:
    """HALT-4.

    It journals, receipts and beats; it acts on nothing, answers nothing, sends nothing.
    """
    network = make_network()
    network.send("scout", "all", make_insight("copper conducts"))
    network.run_rounds()
    order = sign_halt(network.signing, scope, "too warm")
    network.send("core", "scout", Question(text="what?", topics=("metal",))) if scope == SCOPES[
        3
    ] else network.put_in_inbox(
        "scout",
        *network.forge_page(
            "core",
            "scout",
            [network.forge_item("core", Question(text="what?", topics=("metal",)))],
        )[:2],
    )
    for _ in range(3):
        report = network.run_rounds(1, only=["scout"])[0]
        assert report.state == "paused"
        assert report.processed == report.delivered == report.published == 0
    assert network.processed("scout") == []
    assert [message.kind for message in network.messages("scout")] == ["question"]
    assert network.read_receipt("scout", "core")["streams"][0]["received"] == 1
    assert network.read_receipt("scout", "core")["streams"][0]["processed"] == 0
    assert network.read_heartbeat("scout")["halted"] is True
    for to in ("core", "all"):
        with pytest.raises(HumanNeededError) as caught:
            network.send("scout", to, "may I?")
        assert caught.value.exit_code == 6
    assert homes.list_pending_audiences(network.peers["scout"]) == []
    sign_resume(network.signing, "*")
    assert network.run_rounds(1, only=["scout"])[0].state == "idle"
    assert network.processed("scout") == ["core: what?"]
    network.run_rounds(3)
    assert [message.kind for message in network.messages("core")] == ["answer"]
    assert order.scope == scope


@pytest.mark.parametrize("scope", [f"core@{CLUSTER}", "lab.us", "us", f"scout@{CLUSTER}.acme"])
def test_a_halt_of_others_concerns_nobody_else(scope: str) -> None:
    """HALT-4: scopes are taken literally; `eu` is not `us`, and `core` is not `scout`."""
    network = make_network()
    network.signing.sign(
        Order(network=network.network, order="halt", scope=scope, salt="a" * 26, at=1)
    )
    states = _states(network)
    assert states["scout"] == "idle"
    assert states["core"] == ("paused" if scope == f"core@{CLUSTER}" else "idle")


def test_a_resume_lifts_only_the_halts_that_it_names() -> None:
    """HALT-4, HALT-8: two halts, one lifted: still halted; an old resume lifts no later halt."""
    network = make_network()
    first = sign_halt(network.signing, "*", "one")
    sign_resume(network.signing, "*")
    assert set(_states(network).values()) == {"idle"}
    sign_halt(network.signing, "*", "two")
    assert set(_states(network).values()) == {"paused"}
    network.memory.remove(get_document_path(first))
    assert set(_states(network).values()) == {"paused"}
    sign_resume(network.signing, "*")
    assert set(_states(network).values()) == {"idle"}


def test_messages_under_way_when_the_halt_comes_arrive_after_the_resume() -> None:
    """HALT-4, SEND-1: what a halted peer had queued is neither sent nor lost."""
    network = make_network()
    network.memory.gone = True
    network.send("core", "scout", "queued before")
    network.memory.gone = False
    sign_halt(network.signing, f"core@{CLUSTER}", "")
    network.run_rounds(3)
    assert network.list_files("peers/scout/inbox") == []
    assert network.processed("scout") == []
    sign_resume(network.signing, "*")
    network.run_rounds(2)
    assert network.processed("scout") == ["core: queued before"]


def test_a_halt_stops_a_long_tick_in_the_middle(monkeypatch: pytest.MonkeyPatch) -> None:
    """HALT-5: orders are read again once a second between transactions; the rest waits."""
    network = make_network()
    monkeypatch.setattr("soma_protocol.limits.stream_pages_unreceipted_max", 1_000)
    for number in range(450):
        network.send("core", "scout", f"{number:03}")
    done: list[str] = []
    order: list[StewardDocument] = []

    def slow(received: routing.Received, view: routing.HandlerView) -> list[object]:
        network.clock.advance(8)  # a hundred of them take 0.8 s
        done.append(received.item.id)
        if len(done) == 150:
            order.append(sign_halt(network.signing, "*", "in the middle"))
        return []

    monkeypatch.setitem(routing.HANDLERS, "note", slow)
    report = network.tick("scout")
    assert report.state == "paused"
    assert 150 <= len(done) <= 300, "at most a second more"
    assert report.processed == len(done)
    assert network.read_heartbeat("scout")["halted"] is True
    network.run_rounds(2, only=["scout"])
    assert report.processed == len(done)
    sign_resume(network.signing, "*")
    network.run_rounds(2, only=["scout"])
    assert network.processed("scout") == [f"core: {n:03}" for n in range(450)]
    assert len(done) == 450


def test_a_halt_reaches_a_peer_that_only_sends() -> None:
    """HALT-4: send looks at the orders too, so a peer without a schedule obeys as well."""
    network = make_network()
    sign_halt(network.signing, f"core@{CLUSTER}", "")
    network.clock.advance(2_000)
    with pytest.raises(HumanNeededError):
        network.send("core", "scout", "x")


def test_deleting_a_halt_frees_nobody_and_it_comes_back() -> None:
    """HALT-8, AUTH-7, AUTH-9: remembered and in force; the peers put the file back."""
    network = make_network()
    order = sign_halt(network.signing, "*", "")
    assert set(_states(network).values()) == {"paused"}
    for _ in range(3):
        network.memory.remove(get_document_path(order))
        assert set(_states(network).values()) == {"paused"}
        assert network.read_file(get_document_path(order)) == order.data


def test_garbage_among_the_orders_pauses_nobody_and_frees_nobody() -> None:
    """HALT-8, AUTH-8.

    Unsigned, torn, special, oversized, by the names of true orders and others.
    """
    network = make_network()
    order = sign_halt(network.signing, f"core@{CLUSTER}", "")
    _states(network)
    resumes = sign_resume(network.signing, "*")[0]
    network.memory.remove(get_document_path(resumes))
    network.signing.archive.remove(resumes)
    nodes = network.memory.get_folder_nodes("orders")
    for number, junk in enumerate(
        [b"", b"{}", b"\xff\xfe", order.data[:-9], order.data.replace(b"halt", b"open"), None]
    ):
        nodes[f"{number:016x}.json"] = junk
    nodes["aaaaaaaaaaaaaaaa.json"] = {}
    nodes["bbbbbbbbbbbbbbbb.json"] = b"x" * 1_100_000
    nodes["resume-all.json"] = resumes.data
    for _ in range(3):
        assert _states(network) == {"core": "paused", "scout": "idle"}
    network.signing.place(resumes)
    assert _states(network) == {"core": "idle", "scout": "idle"}


def test_a_resume_under_another_name_frees_nobody() -> None:
    """AUTH-13, HALT-8: a valid document counts under its own name only, and then it does."""
    network = make_network()
    sign_halt(network.signing, "*", "")
    _states(network)
    lifted = sign_resume(network.signing, "*")[0]
    network.memory.remove(get_document_path(lifted))
    network.memory.write("orders/cccccccccccccccc.json", lifted.data)
    assert set(_states(network).values()) == {"paused"}
    assert network.quarantined("scout") == [("AUTH-13", "orders/cccccccccccccccc.json")]
    network.signing.place(lifted)
    assert set(_states(network).values()) == {"idle"}


@pytest.mark.parametrize("folder", ["orders", "charter"])
@pytest.mark.parametrize("how", ["file", "special", "denied"])
def test_a_folder_that_cannot_be_listed_is_exit_5(folder: str, how: str) -> None:
    """HALT-6: a halt could be hidden there; nothing is processed, nothing is sent."""
    network = make_network()
    network.send("core", "scout", "one")
    network.clock.advance(2_000)
    kept = dict(network.memory.get_folder_nodes(folder))
    faults: list[Fault] = []
    match how:
        case "denied":
            faults = [fail_always("denied", "names", folder)]
        case _:
            network.memory.remove(folder)
            if how == "file":
                network.memory.write(folder, b"")
            elif how == "special":
                network.memory.put_special(folder)
    with pytest.raises(ShareUnavailableError) as caught:
        network.tick("scout", *faults)
    assert caught.value.exit_code == 5
    assert folder in str(caught.value)
    assert network.processed("scout") == []
    assert network.send("scout", "core", "hello", *faults).state == "queued"
    if how != "denied":
        network.memory.get_folder_nodes("").pop(folder, None)
        network.memory.make_folder(folder)
        network.memory.get_folder_nodes(folder).update(kept)
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one"]
    assert network.processed("core") == ["scout: hello"]


# ------------------------------------------------------------------------------ hidden documents


def test_a_hidden_halt_pauses_within_one_tick() -> None:
    """HALT-7, AUTH-11: core knows the order, warden's drive hides it; core's heartbeat tells."""
    network = make_network(*FIVE_PEERS)
    order = sign_halt(network.signing, f"scout@{CLUSTER}", "")
    network.tick("core")
    network.send("core", "warden", "do something")
    report = network.tick("warden", hide_path(get_document_path(order)))
    assert report.state == "paused"
    assert report.processed == 0
    assert any("order" in problem for problem in report.problems)
    assert network.notice_keys("warden") == [f"hidden:{order.digest}"]
    assert homes.list_notices(network.peers["warden"])[0].level == "human"
    with pytest.raises(HumanNeededError):
        network.send("warden", "core", "x", hide_path(get_document_path(order)))
    report = network.tick("warden")
    assert report.state == "idle"
    assert report.processed == 1
    assert network.notice_keys("warden") == [], "found again: nobody is told any more"


def test_a_halt_deleted_before_others_saw_it_is_put_back_by_the_one_who_did() -> None:
    """HALT-7, AUTH-9: everybody is paused or halted until it is there again, then all obey."""
    network = make_network(*FIVE_PEERS)
    order = sign_halt(network.signing, f"scout@{CLUSTER}", "")
    network.tick("core")
    network.memory.remove(get_document_path(order))
    assert network.tick("scout").state == "paused"
    assert network.tick("warden").state == "paused"
    assert network.tick("core").state == "idle"
    assert network.read_file(get_document_path(order)) == order.data
    assert network.tick("warden").state == "idle"
    assert network.tick("scout").state == "paused"
    assert network.read_heartbeat("scout")["halted"] is True


@pytest.mark.parametrize("how", ["unavailable", "kill_before"])
def test_a_hidden_halt_is_noticed_though_the_tick_broke_off(how: str) -> None:
    """HALT-7, AUTH-11, TICK-3: the heads were heard, and then a share error or a kill."""
    base = make_network(*FIVE_PEERS)
    order = sign_halt(base.signing, f"scout@{CLUSTER}", "")
    base.tick("core")
    trial = base.copy()
    calls = trial.record_calls("warden", lambda: trial.tick_on_current_share("warden"))
    states = []
    for at in range(1, len(calls) + 1):
        network = base.copy()
        with suppress(ShareError, Killed):
            network.tick("warden", hide_path(get_document_path(order)), Fault(name=how, at=at))
        network.restart("warden")
        states.append(network.tick("warden", hide_path(get_document_path(order))).state)
    assert set(states) == {"paused"}


def test_a_paused_peer_writes_nothing() -> None:
    """TICK-7, HALT-7: neither documents nor receipts nor beats, nor does it empty its inbox."""
    network = make_network(*FIVE_PEERS)
    order = sign_halt(network.signing, f"scout@{CLUSTER}", "")
    network.tick("core")
    network.memory.remove(get_document_path(order))
    network.send("smith", "warden", "x")
    network.tick("warden")
    states: list[str] = []
    before = {path: network.read_file(path) for path in network.list_files()}
    for path in network.list_files("charter"):
        network.memory.remove(path)
        before.pop(path)
    for _ in range(3):
        network.clock.advance(3_600_000)
        calls = network.record_calls(
            "warden", lambda: states.append(network.tick_on_current_share("warden").state)
        )
        assert [call for call in calls if call[0] in WRITE_OPERATIONS] == []
    assert states == ["paused"] * 3
    assert {path: network.read_file(path) for path in network.list_files()} == before


def test_a_peer_that_is_not_admitted_writes_nothing() -> None:
    """TICK-7: it is told what a steward must run, and touches nothing but its own home."""
    network = make_network()
    network.add_peer("late")
    for path in network.list_files("charter"):
        if "roster" not in path:
            network.memory.remove(path)
    network.memory.remove("peers/late/inbox")
    before = {path: network.read_file(path) for path in network.list_files()}
    with network.inject_faults("late") as share:
        report = network.tick_on_current_share("late")
    assert [call for call in share.calls if call.op in WRITE_OPERATIONS] == []
    assert report.state == "paused"
    assert report.human is not None
    assert "peer admit late --fingerprint" in report.human
    with pytest.raises(HumanNeededError):
        network.send("late", "core", "x")
    assert {path: network.read_file(path) for path in network.list_files()} == before
    members = network.members()
    members["late"] = {network.peers["late"].signer.key: "active"}
    network.sign_roster(members)
    network.run_rounds(2)
    network.send("core", "late", "welcome")
    network.run_rounds()
    assert network.processed("late") == ["core: welcome"]


def test_a_member_that_was_dropped_is_paused() -> None:
    """TICK-7: out of the roster in force: nothing more from it, nothing more to it."""
    network = make_network("core", "scout", "smith")
    members = network.members()
    members.pop("smith")
    network.sign_roster(members)
    assert network.run_rounds(1, only=["smith"])[0].state == "paused"
    before = {path: network.read_file(path) for path in network.list_files()}
    network.tick("smith")
    assert {path: network.read_file(path) for path in network.list_files()} == before


def test_a_signed_head_beyond_what_can_be_found_is_an_alarm() -> None:
    """AUTH-11, HEALTH-8: a newer roster is hidden from warden; it goes on and tells."""
    network = make_network(*FIVE_PEERS)
    members = network.members()
    network.add_peer("late")
    members["late"] = {network.peers["late"].signer.key: "active"}
    roster = network.sign_roster(members)
    network.tick("core")
    report = network.tick("warden", hide_path(get_document_path(roster)))
    assert report.state == "idle"
    assert network.notice_keys("warden") == [f"hidden:{roster.digest}"]
    assert {row["state"] for row in report.peers} == {"unknown"}
    report = network.tick("warden")
    assert network.notice_keys("warden") == []
    states = {row["name"]: row["state"] for row in report.peers}
    assert states.pop("late") == "unknown"
    assert set(states.values()) == {"alive"}


def test_a_hidden_document_that_was_replaced_is_no_alarm_any_more() -> None:
    """AUTH-11, HEALTH-8: roster 3 was hidden for good, roster 4 is in force."""
    network = make_network(*FIVE_PEERS)
    third = network.sign_roster(network.members())
    network.tick("core")
    network.memory.remove(get_document_path(third))
    network.tick("warden")
    assert network.notice_keys("warden") == [f"hidden:{third.digest}"]
    network.sign_roster(network.members())
    network.run_rounds(2)
    assert network.notice_keys("warden") == []
    assert set(network.neighbour_states("warden").values()) == {"alive"}
    assert {row["state"] for row in network.tick("warden").peers} == {"alive"}


@pytest.mark.parametrize("forge", ["unsigned", "agent", "other network", "junk", "old"])
def test_a_head_that_no_steward_signed_changes_nothing(forge: str) -> None:
    """AUTH-11, HALT-7: a peer's claim is nothing, whatever it puts into its heartbeat."""
    from dataclasses import replace

    from peer.delivery.write_heartbeat import build_heartbeat
    from soma_protocol import canonical, peer_documents
    from soma_protocol.signing import sign_envelope

    network = make_network("core", "scout", "smith")
    core = network.peers["core"]
    values = {
        "network": network.network,
        "of": "soma/order/1",
        "scope": "*",
        "number": 0,
        "hash": "a" * 64,
    }
    head = canonical.decode(sign_envelope("soma/head/1", values, [core.signer]))
    match forge:
        case "unsigned":
            head["signatures"][0]["key"] = network.steward.key
        case "other network":
            values["network"] = "b" * 64
            head = canonical.decode(sign_envelope("soma/head/1", values, [network.steward]))
        case "junk":
            head = {"signed": {"hash": [1, {"a": None}]}, "signatures": "x"}
        case "old":
            newest = network.signing.list_documents("soma/roster/1")[0]
            head = canonical.decode(newest.data)["head"]
    beat = replace(build_heartbeat(core, "idle", 99, False), heads=(head, {}, {"signed": 7}))
    network.memory.write(
        layout.heartbeat_path("core"), peer_documents.sign_peer_document(beat, core.signer)
    )
    report = network.tick("scout")
    assert report.state == "idle"
    assert network.notice_keys("scout") == []


def test_heartbeats_carry_the_heads_verbatim() -> None:
    """HB-7: root, charter, roster and orders, as their steward signed them."""
    from soma_protocol import canonical

    network = make_network()
    order = sign_halt(network.signing, "*", "")
    network.run_rounds()
    newest = [
        network.root,
        network.signing.list_documents("soma/charter/1")[-1],
        network.signing.list_documents("soma/roster/1")[-1],
        order,
    ]
    heads = network.read_heartbeat("scout")["heads"]
    assert sorted(map(repr, heads)) == sorted(
        repr(canonical.decode(document.data)["head"]) for document in newest
    )


def test_a_hundred_orders_do_not_push_out_what_matters() -> None:
    """HB-7: root, charter, roster and the halts in force are in every heartbeat."""
    network = make_network()
    for _ in range(40):
        sign_halt(network.signing, f"core@{CLUSTER}", "")
        sign_resume(network.signing, f"core@{CLUSTER}")
    authorization = sign_halt(network.signing, f"core@{CLUSTER}", "for good")
    network.run_rounds()
    hashes = {head["signed"]["hash"] for head in network.read_heartbeat("scout")["heads"]}
    roster = network.signing.list_documents("soma/roster/1")[-1]
    assert {network.root.digest, roster.digest, authorization.digest} <= hashes
    assert len(hashes) == 64


# ------------------------------------------------------------------------------ in force


def _kinds(network: Network) -> list[StewardDocument]:
    return [
        network.root,
        network.signing.list_documents("soma/charter/1")[-1],
        network.signing.list_documents("soma/roster/1")[-1],
        sign_halt(network.signing, f"core@{CLUSTER}", ""),
    ]


@pytest.mark.parametrize("kind", range(4), ids=["root", "charter", "roster", "order"])
@pytest.mark.parametrize("what", ["gone", "empty", "torn", "flipped", "special", "oversized"])
def test_a_document_in_force_that_rots_holds_and_is_placed_again(kind: int, what: str) -> None:
    """AUTH-7, AUTH-9, AUTH-8: whatever stands at its name, and whoever put it there."""
    network = make_network()
    document = _kinds(network)[kind]
    network.run_rounds()
    path = get_document_path(document)
    folder, _, name = path.rpartition("/")
    nodes = network.memory.get_folder_nodes(folder)
    del nodes[name]
    rotten = {
        "empty": b"",
        "torn": document.data[:200],
        "flipped": document.data[:-3] + bytes([document.data[-3] ^ 1]) + document.data[-2:],
        "special": None,
        "oversized": b"{" * 1_100_000,
    }
    if what != "gone":
        nodes[name] = rotten[what]
    assert _states(network) == {"core": "paused", "scout": "idle"}
    assert network.read_file(path) == document.data
    assert _states(network) == {"core": "paused", "scout": "idle"}


def test_a_folder_at_a_documents_name_is_removed_too() -> None:
    """AUTH-9: else no newcomer can join any more."""
    network = make_network()
    path = get_document_path(network.signing.list_documents("soma/roster/1")[-1])
    network.memory.remove(path)
    network.memory.make_folder(f"{path}/junk")
    network.run_rounds(2)
    assert network.read_file(path)


def test_who_cannot_write_charter_goes_on() -> None:
    """AUTH-9: put back where I can write; where not, somebody else can, and the tick goes on."""
    network = make_network()
    path = get_document_path(network.root)
    network.memory.remove(path)
    assert network.tick("core", fail_always("denied", "place", "charter/*")).state == "idle"
    assert path not in network.list_files()
    network.tick("scout")
    assert path in network.list_files()


def test_an_older_document_never_comes_back_into_force() -> None:
    """AUTH-7: the newest roster vanishes and only an old one is there: it stays in force."""
    network = make_network("core", "scout", "smith")
    members = network.members()
    members.pop("smith")
    newest = network.sign_roster(members)
    network.run_rounds(1, only=["core", "scout"])
    network.memory.remove(get_document_path(newest))
    for document in network.signing.list_documents("soma/roster/1")[:-1]:
        network.signing.place(document)
    name, data, _ = network.forge_page("smith", "scout", ["I am back"])
    network.put_in_inbox("scout", name, data)
    network.tick("scout", fail_always("denied", "place", "charter/*"))
    assert network.processed("scout") == []
    assert network.quarantined("scout")[-1][0] == "PAGE-11"


@pytest.mark.parametrize("first", [0, 1])
def test_of_two_documents_with_one_number_the_lower_hash_holds(first: int) -> None:
    """AUTH-10: whichever came first, at every peer; a person is told."""
    network = make_network("core", "scout")
    prev = network.signing.list_documents("soma/charter/1")[-1].digest
    rivals = [
        network.signing.sign_unpublished(
            Charter(
                network=network.network,
                version=2,
                prev=prev,
                at=at,
                goals=(Goal(id="goal", text=f"rival {at}"),),
            )
        )
        for at in (1, 2)
    ]
    network.signing.place(rivals[first])
    network.run_rounds()
    network.signing.place(rivals[1 - first])
    network.run_rounds()
    lower = min(rivals, key=lambda document: document.digest)
    for name in network.peers:
        found = get_effective_document(
            network.peers[name].home, network.network, "soma/charter/1", "*"
        )
        assert found is not None
        assert found.digest == lower.digest
        assert [key for key in network.notice_keys(name) if key.startswith("rivals:")]


def test_two_rosters_with_one_number_and_then_a_third() -> None:
    """AUTH-10, AUTH-7: the successor holds, whatever it was built on."""
    network = make_network("core", "scout")
    members = network.members()
    one = network.sign_roster(members, publish=False)
    network.signing.archive.remove(one)
    network.clock.advance(1)
    two = network.sign_roster(members, publish=False)
    network.signing.place(one)
    network.signing.place(two)
    network.run_rounds()
    three = network.sign_roster(members)
    network.run_rounds()
    found = get_effective_document(
        network.peers["scout"].home, network.network, "soma/roster/1", CLUSTER
    )
    assert found is not None
    assert found.digest == three.digest


# ------------------------------------------------------------------------------ joining


def test_join_with_another_fingerprint_writes_nothing(tmp_path) -> None:
    """JOIN-1: exit 5, and neither the share nor the home has anything new."""
    network = FolderNetwork(tmp_path, ("core",))
    network.close()
    before = sorted(str(path) for path in tmp_path.rglob("*"))
    with pytest.raises(WrongShareError) as caught:
        join_network(
            network.home,
            network.share,
            "scout",
            "abcde-fghi-jklm-nopqr-stuv-wxyz",
            FakeClock(),
            SeededEntropy("x"),
        )
    assert caught.value.exit_code == 5
    assert sorted(str(path) for path in tmp_path.rglob("*")) == before


def _say(answer: bool, shown: str) -> bool:
    return answer


def test_admit_wants_a_fingerprint_or_a_person(tmp_path) -> None:
    """JOIN-2: a key of another home is admitted by its fingerprint or by hand, never by itself."""
    network = FolderNetwork(tmp_path, ("core",))
    other = str(tmp_path / "elsewhere")
    joined = join_network(other, network.share, "scout", None, FakeClock(), SeededEntropy("s"))
    signing = network.signing()
    for expected, confirm in ((None, False), ("abcde-fghi-jklm-nopqr-stuv-wxyz", True)):
        with pytest.raises(HumanNeededError):
            admit_peer(signing, "scout", expected, reuse=False, confirm=partial(_say, confirm))
    asked: list[str] = []

    def ask(shown: str) -> bool:
        asked.append(shown)
        return True

    body, changed = admit_peer(signing, "scout", joined.fingerprint, reuse=False, confirm=ask)
    assert changed
    assert not asked
    assert body.get_member("scout") is not None
    join_network(other, network.share, "smith", None, FakeClock(), SeededEntropy("t"))
    _, changed = admit_peer(signing, "smith", None, reuse=False, confirm=lambda shown: True)
    assert changed
    network.close()


def test_a_roster_that_the_drive_dropped_is_placed_by_admitting_again(tmp_path) -> None:
    """JOIN-2, SHARE-10: a write or a rename lied, or the power went before the disk had it."""
    network = FolderNetwork(tmp_path, ("core",))
    join_network(network.home, network.share, "scout", None, FakeClock(), SeededEntropy("s"))
    before = set(Path(network.share, "charter").iterdir())
    assert admit_peer(network.signing(), "scout", None, reuse=False, confirm=partial(_say, False))[
        1
    ]
    [new] = set(Path(network.share, "charter").iterdir()) - before
    placed = new.read_bytes()
    new.write_bytes(b"")
    assert not admit_peer(
        network.signing(), "scout", None, reuse=False, confirm=partial(_say, False)
    )[1]
    assert new.read_bytes() == placed
    network.close()


def test_what_a_steward_signed_holds_at_once_on_the_same_machine(tmp_path) -> None:
    """HALT-11: though somebody deletes it before any peer saw it; whoever heard it puts it back."""
    network = FolderNetwork(tmp_path, ("core",))
    sign_halt(network.signing(), "*", "look")
    assert network.tick("core").state == "paused"
    [lifted] = sign_resume(network.signing(), "*")
    place = Path(network.share, get_document_path(lifted))
    place.unlink()
    assert network.tick("core").state == "idle"
    assert place.read_bytes() == lifted.data
    network.close()


@pytest.mark.parametrize("seed", range(4))  # either hash may be the lower one
def test_what_two_machines_sign_at_once_is_in_force_on_both(tmp_path, seed: int) -> None:
    """SIGN-1: whichever of the two documents holds, the next one says what both say."""
    network = FolderNetwork(tmp_path, ("core",))
    here = network.signing()
    there = network.signing()
    there.archive = FolderArchive(str(tmp_path / "laptop"))
    others = iter((there,))

    def admitted(signing: SigningSession, name: str) -> bool:
        sure = partial(_say, True)
        return signing.retry_on_conflict(
            lambda: admit_peer(signing, name, None, reuse=False, confirm=sure)
        )[1]

    def unlock() -> Signer:
        for other in others:  # after `here` has read the members' list, before it signs
            assert admitted(other, "smith")
        return there.unlock()

    for name in ("scout", "smith"):
        join_network(
            network.home, network.share, name, None, FakeClock(), SeededEntropy(name, seed)
        )
    here.unlock = unlock
    assert admitted(here, "scout")
    assert network.tick("core").state == "idle"
    found = authorization.get_authorization(network.peers["core"]).roster
    assert found is not None
    assert {"core", "scout", "smith"} == {member.name for member in found.members if member.active}
    network.close()


def test_a_name_in_use_is_not_given_away(tmp_path) -> None:
    """JOIN-3, JOIN-5, PAGE-12.

    Another key only with --reuse; and then the old holder is nobody any more.
    """
    network = FolderNetwork(tmp_path)
    other = str(tmp_path / "elsewhere")
    card = Path(network.share, "peers/scout/card.json")
    before = card.read_bytes()
    with pytest.raises(UsageError, match=r"join .* --name scout --rekey"):
        join_network(other, network.share, "scout", None, FakeClock(), SeededEntropy("thief"))
    assert card.read_bytes() == before
    assert not Path(other).exists()
    thief = join_network(
        other, network.share, "scout", None, FakeClock(), SeededEntropy("thief"), rekey=True
    )
    with pytest.raises(UsageError):
        admit_peer(
            network.signing(), "scout", thief.fingerprint, reuse=False, confirm=lambda s: True
        )
    old = network.peers["scout"].signer.key
    network.clock.advance(1_000)
    body, changed = admit_peer(
        network.signing(), "scout", thief.fingerprint, reuse=True, confirm=lambda s: True
    )
    assert changed
    member = body.get_member("scout")
    assert member is not None
    assert member.get_key_state(old) in ("retired", "compromised")
    assert member.get_key_state(thief.identity.key) == "active"
    assert member.reused == 1
    assert network.tick("scout").state == "paused"
    network.close()
