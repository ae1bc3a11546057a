"""Promise 4: signed steward documents stay effective whatever happens to the shared folder."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from peer.bus.delivery.write_heartbeat import build_heartbeat
from peer.home.effective_documents import get_effective_document
from peer.membership.join import join_network
from peer.membership.stewards.admission import admit_peer
from peer.membership.stewards.halts import sign_halt, sign_resume
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.store import FolderArchive
from peer.service.tick import routing
from peer.trust.governance import authorization
from soma_protocol import canonical, peer_documents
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
from soma_protocol.signing import Signer, sign_envelope
from soma_registry import layout
from tests.support import homes
from tests.support.faulty_share import Fault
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


def _tick_all(network: Network) -> dict[str, str]:
    """Advance an hour, tick every peer and return their states."""
    network.clock.advance(3_600_000)
    return {name: network.tick(name).state for name in sorted(network.peers)}


# Halts


def test_halted_peer_stores_note_without_processing_it() -> None:
    """HALT-4."""
    network = make_network()
    sign_halt(network.signing, "*", "too warm")
    network.put_in_inbox("scout", *network.forge_page("core", "scout", ["a note"])[:2])
    (report,) = network.run_rounds(1, only=["scout"])
    assert (report.state, report.received, report.processed) == ("paused", 1, 0)
    assert network.processed("scout") == []


@pytest.mark.parametrize("scope", SCOPES)
def test_halted_peer_sends_only_receipts_and_heartbeats_until_resumed(scope: str) -> None:
    """HALT-4."""
    network = make_network()
    network.send("scout", "all", make_insight("copper conducts"))
    network.run_rounds()
    order = sign_halt(network.signing, scope, "too warm")
    question = Question(text="what conducts?", topics=("metal",))
    if scope == f"scout@{CLUSTER}":
        network.send("core", "scout", question)
    else:  # The sender is halted too, so the page has to be forged.
        page = network.forge_page("core", "scout", [network.forge_item("core", question)])
        network.put_in_inbox("scout", *page[:2])
    for _ in range(3):
        report = network.run_rounds(1, only=["scout"])[0]
        assert report.state == "paused"
        assert report.processed == report.delivered == report.published == 0
    assert network.processed("scout") == []
    assert [message.kind for message in network.messages("scout")] == ["question"]
    assert network.read_receipt("scout", "core")["streams"][0]["received"] == 1
    assert network.read_receipt("scout", "core")["streams"][0]["processed"] == 0
    assert network.read_heartbeat("scout")["halted"] is True
    for audience in ("core", "all"):
        with pytest.raises(HumanNeededError) as caught:
            network.send("scout", audience, "may I?")
        assert caught.value.exit_code == 6
    assert homes.list_pending_audiences(network.peers["scout"]) == []
    sign_resume(network.signing, "*")
    assert network.run_rounds(1, only=["scout"])[0].state == "idle"
    assert network.processed("scout") == ["core: what conducts?"]
    network.run_rounds(3)
    received = [message for message in network.messages("core") if not message.is_internal]
    assert [message.kind for message in received] == ["answer"]
    assert order.scope == scope


@pytest.mark.parametrize("scope", [f"core@{CLUSTER}", "lab.us", "us", f"scout@{CLUSTER}.acme"])
def test_halt_does_not_affect_peers_outside_its_scope(scope: str) -> None:
    """HALT-4."""
    network = make_network()
    network.signing.sign(
        Order(network=network.network, order="halt", scope=scope, salt="a" * 26, at=1)
    )
    states = _tick_all(network)
    assert states["scout"] == "idle"
    assert states["core"] == ("paused" if scope == f"core@{CLUSTER}" else "idle")


@pytest.mark.integration
def test_earlier_resume_does_not_lift_later_halt() -> None:
    """HALT-4, AUTH-7."""
    network = make_network()
    first = sign_halt(network.signing, "*", "one")
    sign_resume(network.signing, "*")
    assert set(_tick_all(network).values()) == {"idle"}
    sign_halt(network.signing, "*", "two")
    assert set(_tick_all(network).values()) == {"paused"}
    network.memory.remove(get_document_path(first))
    assert set(_tick_all(network).values()) == {"paused"}
    sign_resume(network.signing, "*")
    assert set(_tick_all(network).values()) == {"idle"}


def test_message_queued_before_halt_is_delivered_after_resume() -> None:
    """HALT-4, SEND-1."""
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


@pytest.mark.integration
def test_halt_interrupts_long_tick_within_a_second(monkeypatch: pytest.MonkeyPatch) -> None:
    """HALT-5."""
    network = make_network()
    monkeypatch.setattr("soma_protocol.limits.stream_pages_unreceipted_max", 1_000)
    for number in range(450):
        network.send("core", "scout", f"{number:03}")
    done: list[str] = []
    order: list[StewardDocument] = []

    def slow_handler(received: routing.Received, view: routing.HandlerView) -> list[object]:
        network.clock.advance(8)  # A batch of 100 takes 0.8 s.
        done.append(received.item.id)
        if len(done) == 150:
            order.append(sign_halt(network.signing, "*", "in the middle"))
        return []

    monkeypatch.setitem(routing.HANDLERS, "note", slow_handler)
    report = network.tick("scout")
    assert report.state == "paused"
    assert 150 <= len(done) <= 300, "processing must stop within a second"
    assert report.processed == len(done)
    assert network.read_heartbeat("scout")["halted"] is True
    network.run_rounds(2, only=["scout"])
    assert report.processed == len(done)
    sign_resume(network.signing, "*")
    network.run_rounds(2, only=["scout"])
    assert network.processed("scout") == [f"core: {index:03}" for index in range(450)]
    assert len(done) == 450


def test_send_obeys_new_halt_without_a_tick() -> None:
    """HALT-4."""
    network = make_network()
    sign_halt(network.signing, f"core@{CLUSTER}", "")
    network.clock.advance(2_000)
    with pytest.raises(HumanNeededError):
        network.send("core", "scout", "x")


def test_deleted_halt_stays_effective_and_is_restored() -> None:
    """AUTH-7, AUTH-9."""
    network = make_network()
    order = sign_halt(network.signing, "*", "")
    assert set(_tick_all(network).values()) == {"paused"}
    for _ in range(3):
        network.memory.remove(get_document_path(order))
        assert set(_tick_all(network).values()) == {"paused"}
        assert network.read_file(get_document_path(order)) == order.data


def test_junk_files_in_orders_neither_halt_nor_resume_peers() -> None:
    """AUTH-7."""
    network = make_network()
    order = sign_halt(network.signing, f"core@{CLUSTER}", "")
    _tick_all(network)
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
        assert _tick_all(network) == {"core": "paused", "scout": "idle"}
    network.signing.place(resumes)
    assert _tick_all(network) == {"core": "idle", "scout": "idle"}


def test_resume_order_under_wrong_file_name_is_quarantined() -> None:
    """AUTH-13, AUTH-7."""
    network = make_network()
    sign_halt(network.signing, "*", "")
    _tick_all(network)
    lifted = sign_resume(network.signing, "*")[0]
    network.memory.remove(get_document_path(lifted))
    network.memory.write("orders/cccccccccccccccc.json", lifted.data)
    assert set(_tick_all(network).values()) == {"paused"}
    assert network.quarantined("scout") == [("AUTH-13", "orders/cccccccccccccccc.json")]
    network.signing.place(lifted)
    assert set(_tick_all(network).values()) == {"idle"}


@pytest.mark.parametrize("folder", ["orders", "charter"])
@pytest.mark.parametrize("how", ["file", "special", "denied"])
def test_tick_exits_5_if_steward_folder_cannot_be_listed(folder: str, how: str) -> None:
    """The folder could contain a halt, so nothing is processed or sent (HALT-5)."""
    network = make_network()
    network.send("core", "scout", "one")
    network.clock.advance(2_000)
    saved = dict(network.memory.get_folder_nodes(folder))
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
        network.memory.get_folder_nodes(folder).update(saved)
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one"]
    assert network.processed("core") == ["scout: hello"]


# Withheld documents


def test_withheld_halt_announced_in_heartbeat_pauses_peer_within_one_tick() -> None:
    """HALT-7, AUTH-11."""
    network = make_network(*FIVE_PEERS)
    order = sign_halt(network.signing, f"scout@{CLUSTER}", "")
    network.tick("core")
    network.send("core", "warden", "do something")
    report = network.tick("warden", hide_path(get_document_path(order)))
    assert report.state == "paused"
    assert report.processed == 0
    assert any("order" in problem for problem in report.problems)
    assert network.problem_keys("warden") == [f"withheld_document:{order.hash}"]
    assert homes.list_problems(network.peers["warden"])[0].severity == "critical"
    with pytest.raises(HumanNeededError):
        network.send("warden", "core", "x", hide_path(get_document_path(order)))
    report = network.tick("warden")
    assert report.state == "idle"
    assert report.processed == 1
    assert network.problem_keys("warden") == [], "the problem must be resolved"


def test_deleted_halt_pauses_all_until_the_peer_that_saw_it_restores_it() -> None:
    """HALT-7, AUTH-9."""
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


@pytest.mark.integration
@pytest.mark.parametrize("how", ["unavailable", "kill_before"])
def test_withheld_halt_is_detected_after_interrupted_tick(how: str) -> None:
    """HALT-7, AUTH-11, TICK-2."""
    base = make_network(*FIVE_PEERS)
    order = sign_halt(base.signing, f"scout@{CLUSTER}", "")
    base.tick("core")
    trial = base.copy()
    calls = trial.record_calls("warden", lambda: trial.tick_on_current_share("warden"))
    states = []
    for step in range(1, len(calls) + 1):
        network = base.copy()
        with suppress(ShareError, Killed):
            network.tick("warden", hide_path(get_document_path(order)), Fault(name=how, at=step))
        network.restart("warden")
        states.append(network.tick("warden", hide_path(get_document_path(order))).state)
    assert set(states) == {"paused"}


@pytest.mark.costly
def test_peer_paused_by_withheld_order_writes_nothing_to_shared_folder() -> None:
    """TICK-7, HALT-7."""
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


def test_unadmitted_peer_writes_nothing_and_shows_admit_command() -> None:
    """TICK-7."""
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
    assert report.required_action is not None
    assert "peer member admit late --fingerprint" in report.required_action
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


def test_member_removed_from_roster_is_paused() -> None:
    """TICK-7."""
    network = make_network("core", "scout", "smith")
    members = network.members()
    members.pop("smith")
    network.sign_roster(members)
    assert network.run_rounds(1, only=["smith"])[0].state == "paused"
    before = {path: network.read_file(path) for path in network.list_files()}
    network.tick("smith")
    assert {path: network.read_file(path) for path in network.list_files()} == before


def test_withheld_roster_opens_problem_without_pausing_peer() -> None:
    """AUTH-11, HEALTH-7."""
    network = make_network(*FIVE_PEERS)
    members = network.members()
    network.add_peer("late")
    members["late"] = {network.peers["late"].signer.key: "active"}
    roster = network.sign_roster(members)
    network.tick("core")
    report = network.tick("warden", hide_path(get_document_path(roster)))
    assert report.state == "idle"
    assert network.problem_keys("warden") == [f"withheld_document:{roster.hash}"]
    assert {row["state"] for row in report.peers} == {"unknown"}
    report = network.tick("warden")
    assert network.problem_keys("warden") == []
    states = {row["name"]: row["state"] for row in report.peers}
    assert states.pop("late") == "unknown"
    assert set(states.values()) == {"alive"}


def test_withheld_roster_problem_is_resolved_by_newer_roster() -> None:
    """AUTH-11, HEALTH-7."""
    network = make_network(*FIVE_PEERS)
    third = network.sign_roster(network.members())
    network.tick("core")
    network.memory.remove(get_document_path(third))
    network.tick("warden")
    assert network.problem_keys("warden") == [f"withheld_document:{third.hash}"]
    network.sign_roster(network.members())
    network.run_rounds(2)
    assert network.problem_keys("warden") == []
    assert set(network.neighbour_states("warden").values()) == {"alive"}
    assert {row["state"] for row in network.tick("warden").peers} == {"alive"}


@pytest.mark.parametrize("forge", ["unsigned", "agent", "other network", "junk", "old"])
def test_heartbeat_announcing_a_forged_or_outdated_steward_document_is_ignored(forge: str) -> None:
    """AUTH-11, HALT-7."""
    network = make_network("core", "scout", "smith")
    core = network.peers["core"]
    values = {
        "network": network.network,
        "document_type": "soma/order/1",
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
    heartbeat = replace(build_heartbeat(core, "idle", 99, False), heads=(head, {}, {"signed": 7}))
    network.memory.write(
        layout.heartbeat_path("core"), peer_documents.sign_peer_document(heartbeat, core.signer)
    )
    report = network.tick("scout")
    assert report.state == "idle"
    assert network.problem_keys("scout") == []


def test_heartbeat_repeats_signed_summaries_of_current_steward_documents_unchanged() -> None:
    """HB-7."""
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


@pytest.mark.integration
def test_heartbeat_keeps_root_roster_and_active_halt_despite_many_orders() -> None:
    """HB-7."""
    network = make_network()
    for _ in range(40):
        sign_halt(network.signing, f"core@{CLUSTER}", "")
        sign_resume(network.signing, f"core@{CLUSTER}")
    active_halt = sign_halt(network.signing, f"core@{CLUSTER}", "for good")
    network.run_rounds()
    hashes = {head["signed"]["hash"] for head in network.read_heartbeat("scout")["heads"]}
    roster = network.signing.list_documents("soma/roster/1")[-1]
    assert {network.root.hash, roster.hash, active_halt.hash} <= hashes
    assert len(hashes) == 64


# Effective documents


def _sign_one_of_each(network: Network) -> list[StewardDocument]:
    """Return the root, the charter, the roster and a new halt."""
    return [
        network.root,
        network.signing.list_documents("soma/charter/1")[-1],
        network.signing.list_documents("soma/roster/1")[-1],
        sign_halt(network.signing, f"core@{CLUSTER}", ""),
    ]


@pytest.mark.parametrize("kind", range(4), ids=["root", "charter", "roster", "order"])
@pytest.mark.parametrize("damage", ["gone", "empty", "torn", "flipped", "special", "oversized"])
def test_corrupt_or_deleted_document_stays_effective_and_is_restored(
    kind: int, damage: str
) -> None:
    """AUTH-7, AUTH-9."""
    network = make_network()
    document = _sign_one_of_each(network)[kind]
    network.run_rounds()
    path = get_document_path(document)
    folder, _, name = path.rpartition("/")
    nodes = network.memory.get_folder_nodes(folder)
    del nodes[name]
    corrupt = {
        "empty": b"",
        "torn": document.data[:200],
        "flipped": document.data[:-3] + bytes([document.data[-3] ^ 1]) + document.data[-2:],
        "special": None,
        "oversized": b"{" * 1_100_000,
    }
    if damage != "gone":
        nodes[name] = corrupt[damage]
    assert _tick_all(network) == {"core": "paused", "scout": "idle"}
    assert network.read_file(path) == document.data
    assert _tick_all(network) == {"core": "paused", "scout": "idle"}


def test_directory_at_document_path_is_replaced_by_the_document() -> None:
    """Otherwise no newcomer could join (AUTH-9)."""
    network = make_network()
    path = get_document_path(network.signing.list_documents("soma/roster/1")[-1])
    network.memory.remove(path)
    network.memory.make_folder(f"{path}/junk")
    network.run_rounds(2)
    assert network.read_file(path)


def test_tick_succeeds_if_peer_may_not_restore_missing_document() -> None:
    """AUTH-9."""
    network = make_network()
    path = get_document_path(network.root)
    network.memory.remove(path)
    assert network.tick("core", fail_always("denied", "place", "charter/*")).state == "idle"
    assert path not in network.list_files()
    network.tick("scout")
    assert path in network.list_files()


def test_deleting_newest_roster_does_not_reactivate_older_one() -> None:
    """AUTH-7."""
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
def test_lower_hash_wins_between_charters_with_same_version(first: int) -> None:
    """AUTH-17."""
    network = make_network("core", "scout")
    prev = network.signing.list_documents("soma/charter/1")[-1].hash
    conflicting = [
        network.signing.sign_unpublished(
            Charter(
                network=network.network,
                version=2,
                prev=prev,
                at=signed_ms,
                goals=(Goal(id="goal", text=f"rival {signed_ms}"),),
            )
        )
        for signed_ms in (1, 2)
    ]
    network.signing.place(conflicting[first])
    network.run_rounds()
    network.signing.place(conflicting[1 - first])
    network.run_rounds()
    lower = min(conflicting, key=lambda document: document.hash)
    for name in network.peers:
        effective = get_effective_document(
            network.peers[name].home, network.network, "soma/charter/1", "*"
        )
        assert effective is not None
        assert effective.hash == lower.hash
        assert [
            key for key in network.problem_keys(name) if key.startswith("conflicting_documents:")
        ]


def test_next_roster_supersedes_two_conflicting_versions() -> None:
    """AUTH-17, AUTH-7."""
    network = make_network("core", "scout")
    members = network.members()
    first = network.sign_roster(members, publish=False)
    network.signing.archive.remove(first)
    network.clock.advance(1)
    second = network.sign_roster(members, publish=False)
    network.signing.place(first)
    network.signing.place(second)
    network.run_rounds()
    successor = network.sign_roster(members)
    network.run_rounds()
    effective = get_effective_document(
        network.peers["scout"].home, network.network, "soma/roster/1", CLUSTER
    )
    assert effective is not None
    assert effective.hash == successor.hash


# Joining


def test_join_with_wrong_root_fingerprint_writes_nothing(tmp_path) -> None:
    """JOIN-1."""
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


def _answer_prompt(answer: bool, fingerprint: str) -> bool:
    """Stand in for the user at a confirmation prompt."""
    return answer


def test_admit_requires_matching_fingerprint_or_user_confirmation(tmp_path) -> None:
    """JOIN-2."""
    network = FolderNetwork(tmp_path, ("core",))
    other = str(tmp_path / "elsewhere")
    joined = join_network(other, network.share, "scout", None, FakeClock(), SeededEntropy("s"))
    signing = network.signing()
    for expected, confirm in ((None, False), ("abcde-fghi-jklm-nopqr-stuv-wxyz", True)):
        with pytest.raises(HumanNeededError):
            admit_peer(
                signing, "scout", expected, reuse=False, confirm=partial(_answer_prompt, confirm)
            )
    asked: list[str] = []

    def record_prompt(fingerprint: str) -> bool:
        asked.append(fingerprint)
        return True

    body, changed = admit_peer(
        signing, "scout", joined.fingerprint, reuse=False, confirm=record_prompt
    )
    assert changed
    assert not asked
    assert body.get_member("scout") is not None
    join_network(other, network.share, "smith", None, FakeClock(), SeededEntropy("t"))
    _, changed = admit_peer(signing, "smith", None, reuse=False, confirm=lambda fingerprint: True)
    assert changed
    network.close()


def test_repeating_admit_restores_roster_lost_by_the_drive(tmp_path) -> None:
    """JOIN-2, SHARE-9."""
    network = FolderNetwork(tmp_path, ("core",))
    join_network(network.home, network.share, "scout", None, FakeClock(), SeededEntropy("s"))
    before = set(Path(network.share, "charter").iterdir())
    assert admit_peer(
        network.signing(), "scout", None, reuse=False, confirm=partial(_answer_prompt, False)
    )[1]
    [new] = set(Path(network.share, "charter").iterdir()) - before
    published = new.read_bytes()
    new.write_bytes(b"")
    assert not admit_peer(
        network.signing(), "scout", None, reuse=False, confirm=partial(_answer_prompt, False)
    )[1]
    assert new.read_bytes() == published
    network.close()


def test_order_deleted_from_shared_folder_still_reaches_peers_on_stewards_machine(tmp_path) -> None:
    """HALT-11."""
    network = FolderNetwork(tmp_path, ("core",))
    sign_halt(network.signing(), "*", "look")
    assert network.tick("core").state == "paused"
    [lifted] = sign_resume(network.signing(), "*")
    path = Path(network.share, get_document_path(lifted))
    path.unlink()
    assert network.tick("core").state == "idle"
    assert path.read_bytes() == lifted.data
    network.close()


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(4))  # Different seeds let either hash be the lower one.
def test_concurrent_admissions_on_two_machines_both_take_effect(tmp_path, seed: int) -> None:
    """SIGN-1."""
    network = FolderNetwork(tmp_path, ("core",))
    desktop = network.signing()
    laptop = network.signing()
    laptop.archive = FolderArchive(str(tmp_path / "laptop"))
    others = iter((laptop,))

    def admit(signing: SigningSession, name: str) -> bool:
        confirm = partial(_answer_prompt, True)
        return signing.retry_on_conflict(
            lambda: admit_peer(signing, name, None, reuse=False, confirm=confirm)
        )[1]

    def unlock() -> Signer:
        # The laptop signs after the desktop has read the roster, but before it signs.
        for other in others:
            assert admit(other, "smith")
        return laptop.unlock()

    for name in ("scout", "smith"):
        join_network(
            network.home, network.share, name, None, FakeClock(), SeededEntropy(name, seed)
        )
    desktop.unlock = unlock
    assert admit(desktop, "scout")
    assert network.tick("core").state == "idle"
    roster = authorization.get_authorization(network.peers["core"]).roster
    assert roster is not None
    assert {"core", "scout", "smith"} == {member.name for member in roster.members if member.active}
    network.close()


def test_name_in_use_passes_to_new_key_only_with_reuse_option(tmp_path) -> None:
    """JOIN-2, JOIN-5, PAGE-12."""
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
            network.signing(),
            "scout",
            thief.fingerprint,
            reuse=False,
            confirm=lambda fingerprint: True,
        )
    old = network.peers["scout"].signer.key
    network.clock.advance(1_000)
    body, changed = admit_peer(
        network.signing(), "scout", thief.fingerprint, reuse=True, confirm=lambda fingerprint: True
    )
    assert changed
    member = body.get_member("scout")
    assert member is not None
    assert member.get_key_state(old) in ("retired", "compromised")
    assert member.get_key_state(thief.identity.key) == "active"
    assert member.reuse_count == 1
    assert network.tick("scout").state == "paused"
    network.close()
