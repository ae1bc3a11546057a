"""Crash a peer at every shared-folder call and database commit: nothing is lost or duplicated.

A scenario is a network in some state and one peer's next action. It first runs without faults, to
count the calls and commits. It then runs once per crash point, followed by a restart and a few
rounds of ticks. By default the crash points are sampled, and `make test-slow` tries them all.
"""

from __future__ import annotations

import json
import random
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from peer.home.storage import state_keys
from soma_protocol import DAY_MS
from soma_protocol.messages import Question
from tests.support import homes
from tests.support.faulty_share import Fault
from tests.support.network import (
    CLUSTER,
    WRITE_OPERATIONS,
    Killed,
    Network,
    deny_access,
    make_insight,
    make_network,
    sign_halt,
    sign_resume,
)
from tests.support.strategies import sample_cases

KILL_FAULTS = ("kill_before", "kill_after", "kill_torn")
CLOSED_INBOX = deny_access("peers/scout/inbox*")


class Scenario(NamedTuple):
    """A network and the action during which a peer crashes.

    Attributes:
        network: The network before the action.
        actor: The peer that acts and crashes.
        act: The action.
        sends: The text that the action sends, or None for a tick.
        faults: Faults that are active throughout the action.
    """

    network: Network
    actor: str
    act: Callable[[Network], object]
    sends: str | None = None
    faults: tuple[Fault, ...] = ()


def _make_tick_action(name: str) -> Callable[[Network], object]:
    return lambda network: network.tick_on_current_share(name)


def _make_busy_network() -> Network:
    """Return a network with messages, knowledge, a question and receipts in flight."""
    network = make_network("core", "scout", "smith")
    network.send("scout", "all", make_insight("copper conducts"))
    network.run_rounds()
    network.memory.gone = True
    for number in range(3):
        network.send("core", "scout", f"queued {number}")
    network.send("core", "all", make_insight("queued for all", "tin"))
    network.memory.gone = False
    network.send("core", "scout", "pushed")
    network.send("smith", "scout", Question(text="what conducts?", topics=("metal",)))
    network.send("scout", ["core", "smith"], "to both")
    network.send("smith", "all", make_insight("tin melts", "tin"))
    return network


def _recipient_ticks() -> Scenario:
    return Scenario(_make_busy_network(), "scout", _make_tick_action("scout"))


def _author_ticks() -> Scenario:
    network = _make_busy_network()
    network.tick("scout")
    return Scenario(network, "core", _make_tick_action("core"))


def _deleted_pages_are_rewritten() -> Scenario:
    network = _make_busy_network()
    network.tick("core")
    for folder in ("peers/scout/inbox", "peers/core/outbox/feed"):
        for path in network.list_files(folder):
            network.memory.remove(path)
    return Scenario(network, "core", _make_tick_action("core"))


def _tick_falls_back_to_outbox() -> Scenario:
    return Scenario(_make_busy_network(), "core", _make_tick_action("core"), faults=(CLOSED_INBOX,))


def _pulled_mail_is_cleaned_up() -> Scenario:
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "one", CLOSED_INBOX)
    network.send("core", "scout", "two", CLOSED_INBOX)
    network.tick("scout")
    return Scenario(network, "core", _make_tick_action("core"), faults=(CLOSED_INBOX,))


def _mail_is_pulled() -> Scenario:
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "one", CLOSED_INBOX)
    return Scenario(network, "scout", _make_tick_action("scout"))


def _first_tick() -> Scenario:
    network = Network(("core", "scout", "smith"))
    network.tick("core")
    network.send("core", "scout", "before scout's first tick")
    return Scenario(network, "scout", _make_tick_action("scout"))


def _new_documents_arrive() -> Scenario:
    network = _make_busy_network()
    members = network.members()
    members["late"] = {network.add_peer("late").signer.key: "active"}
    network.sign_roster(members)
    sign_halt(network.signing, f"smith@{CLUSTER}", "")
    network.tick("core")
    sign_resume(network.signing, "*")
    return Scenario(network, "scout", _make_tick_action("scout"))


def _halted_tick() -> Scenario:
    network = _make_busy_network()
    sign_halt(network.signing, f"scout@{CLUSTER}", "")
    scenario = Scenario(network, "scout", _make_tick_action("scout"))
    return scenario._replace(
        act=lambda net: (net.tick_on_current_share("scout"), sign_resume(net.signing, "*"))
    )


def _first_tick_after_repair() -> Scenario:
    network = _make_busy_network()
    network.tick("core")
    network.repair("core")
    network.restart("core")
    return Scenario(network, "core", _make_tick_action("core"))


def _tick_rotates_key() -> Scenario:
    """Return a busy network in which a steward has just admitted core's new key."""
    network = _make_busy_network()
    network.tick("core")
    network.send("scout", "core", "to the old key")
    network.admit_next_key("core")
    return Scenario(network, "core", _make_tick_action("core"))


def _send_rotates_key() -> Scenario:
    network = _make_busy_network()
    network.admit_next_key("core")
    return Scenario(
        network, "core", lambda net: net.send_on_current_share("core", "smith", "sent"), "sent"
    )


def _old_pages_expire() -> Scenario:
    """Return a network in which a feed page and messages around a gap expire together."""
    network = make_network("core", "scout", "smith")
    network.send("core", "all", make_insight("ninety days old"))
    network.run_rounds(1, hours=24)
    network.send("core", "all", make_insight("younger"))
    network.run_rounds(59, hours=24, only=("core", "smith"))
    network.send("core", "scout", "never arrives")
    for path in network.list_files("peers/scout/inbox"):
        network.memory.remove(path)
    network.send("core", "scout", "arrives")
    network.tick("scout")
    network.run_rounds(30, hours=24, only=("core", "smith"))
    network.clock.advance(DAY_MS)
    return Scenario(network, "core", _make_tick_action("core"))


def _junk_in_folders() -> Scenario:
    network = _make_busy_network()
    nodes = network.memory.get_folder_nodes("peers/scout/inbox")
    nodes["core.abcdefgh.1.page"] = None
    nodes["smith.abcdefgh.1.page"] = {"a": b""}
    nodes["nobody.abcdefgh.1.page"] = b"{}"
    network.memory.remove("peers/scout/outbox")
    network.files.write("peers/scout/outbox", b"")
    return Scenario(network, "scout", _make_tick_action("scout"))


def _send_a_message() -> Scenario:
    return Scenario(
        _make_busy_network(),
        "core",
        lambda net: net.send_on_current_share("core", "smith", "sent"),
        "sent",
    )


def _send_to_two() -> Scenario:
    return Scenario(
        _make_busy_network(),
        "core",
        lambda net: net.send_on_current_share("core", ["scout", "smith"], "sent"),
        "sent",
    )


def _send_to_closed_inbox() -> Scenario:
    act = _send_to_two().act
    return Scenario(_make_busy_network(), "core", act, "sent", (CLOSED_INBOX,))


def _publish_insight() -> Scenario:
    return Scenario(
        _make_busy_network(),
        "core",
        lambda net: net.send_on_current_share("core", "all", make_insight("sent", "tin")),
        "sent",
    )


SCENARIOS: dict[str, Callable[[], Scenario]] = {
    scenario.__name__.strip("_"): scenario
    for scenario in (
        _recipient_ticks,
        _author_ticks,
        _deleted_pages_are_rewritten,
        _tick_falls_back_to_outbox,
        _pulled_mail_is_cleaned_up,
        _mail_is_pulled,
        _first_tick,
        _new_documents_arrive,
        _halted_tick,
        _first_tick_after_repair,
        _tick_rotates_key,
        _send_rotates_key,
        _old_pages_expire,
        _junk_in_folders,
        _send_a_message,
        _send_to_two,
        _send_to_closed_inbox,
        _publish_insight,
    )
}
# The main message paths are tested in every run, and the others are marked as slow.
FAST_SCENARIOS = {"recipient_ticks", "author_ticks", "send_a_message", "publish_insight"}
every_scenario = pytest.mark.parametrize(
    "make_scenario",
    [
        pytest.param(scenario, id=name, marks=[] if name in FAST_SCENARIOS else pytest.mark.slow)
        for name, scenario in SCENARIOS.items()
    ],
)


def _run_action(scenario: Scenario, network: Network, *faults: Fault) -> None:
    with network.inject_faults(scenario.actor, *faults, *scenario.faults):
        scenario.act(network)


def _settle_and_collect(network: Network) -> dict[str, list[str]]:
    """Run the network until it is idle, check its consistency, and return the processed texts."""
    network.resume_all()
    network.run_rounds(2)
    assert network.run_until_idle()
    names = sorted(network.peers)
    for name in names:
        assert [
            other for other in names if other != name and network.count_open_pages(name, other)
        ] == []
        assert [
            key for key in network.problem_keys(name) if not key.startswith("expired_messages:")
        ] == []
        for seqs in homes.list_stream_seqs(network.peers[name]):
            first = seqs[0]  # Earlier pages may have been pruned.
            assert seqs == list(range(first, first + len(seqs))), "a sequence number was skipped"
    return {name: network.processed(name) for name in names}


def _without_text(outcome: dict[str, list[str]], text: str | None) -> dict[str, list[str]]:
    return {
        name: [processed for processed in texts if processed != f"core: {text}"]
        for name, texts in outcome.items()
    }


def _assert_all_or_nothing(
    scenario: Scenario, network: Network, clean: dict[str, list[str]], crash_point: str
) -> None:
    """Assert that an interrupted message reached either all its recipients or none."""
    outcome = _settle_and_collect(network)
    if scenario.sends is None or outcome == clean:
        assert outcome == clean, crash_point
    else:
        assert outcome == _without_text(clean, scenario.sends), crash_point


@pytest.mark.integration
@every_scenario
def test_crash_at_any_shared_folder_call_loses_and_duplicates_nothing(
    make_scenario: Callable[[], Scenario],
) -> None:
    """Crash before each call, and during and after each write.

    See TICK-2, SEND-1, SEND-2, SEND-3, RCPT-12, HB-6.
    """
    scenario = make_scenario()
    played = scenario.network.copy()
    with played.inject_faults(scenario.actor, *scenario.faults) as share:
        scenario.act(played)
    calls = list(share.calls)
    clean = _settle_and_collect(played)
    faults = [Fault(name="kill_before", at=call_number) for call_number in range(1, len(calls) + 1)]
    for op in WRITE_OPERATIONS:  # A crash after a read is the same as one before the next call.
        times = sum(call.op == op for call in calls)
        faults += [
            Fault(name="kill_after", op=op, at=call_number) for call_number in range(1, times + 1)
        ]
        if op == "place":
            faults += [
                Fault(name="kill_torn", op=op, at=call_number)
                for call_number in range(1, times + 1)
            ]
    survived = 0
    seen = set[bytes]()
    for fault in sample_cases(faults):
        network = scenario.network.copy()
        try:
            _run_action(scenario, network, fault)
        except Killed:
            network.restart(scenario.actor)
        else:
            survived += 1  # The call failed anyway, as it does without the fault.
        if network.record_state_if_new(seen):
            _assert_all_or_nothing(
                scenario, network, clean, f"{fault.name} at {fault.op} {fault.at}"
            )
    assert survived <= len(faults) // 4


@pytest.mark.integration
@every_scenario
def test_crash_before_or_after_any_commit_loses_and_duplicates_nothing(
    make_scenario: Callable[[], Scenario],
) -> None:
    """TICK-2, SEND-1, SEND-2."""
    scenario = make_scenario()
    played = scenario.network.copy(homes.CrashingDatabase)
    database = homes.schedule_crash(played.peers[scenario.actor])
    _run_action(scenario, played)
    steps = database.steps
    clean = _settle_and_collect(played)
    seen = set[bytes]()
    for step in sample_cases(range(1, steps + 1)):
        network = scenario.network.copy(homes.CrashingDatabase)
        database = homes.schedule_crash(network.peers[scenario.actor], step)
        with pytest.raises(Killed):
            _run_action(scenario, network)
        database.crash_at = 0
        network.restart(scenario.actor)
        if network.record_state_if_new(seen):
            _assert_all_or_nothing(scenario, network, clean, f"step {step}")


@pytest.mark.integration
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(net, marks=pytest.mark.slow) for net in (1, 2))]
)
def test_repeated_random_crashes_lose_and_duplicate_nothing(seed: int) -> None:
    """TICK-2."""
    base = _make_busy_network()
    clean = _settle_and_collect(base.copy())
    network = base.copy()
    rng = random.Random(seed)
    names = sorted(network.peers)
    crashes = 0
    for _ in range(60):
        name = rng.choice(names)
        network.clock.advance(60_000)
        try:
            network.tick(name, Fault(name=rng.choice(KILL_FAULTS), at=rng.randrange(1, 30)))
        except Killed:
            crashes += 1
            network.restart(name)
    assert crashes > 20
    assert _settle_and_collect(network) == clean


def test_sequence_numbers_are_committed_before_their_files_are_written() -> None:
    """SEND-2, RCPT-12, HB-6."""
    network = _make_busy_network()
    extensions = []
    for name in ("scout", "core"):
        peer = network.peers[name]
        with network.inject_faults(name) as share:
            write = share.write

            def checked_write(path: str, data: bytes, peer: Any = peer, write: Any = write) -> None:
                if not homes.in_transaction(peer) and path.startswith("peers/"):
                    extensions.append(path.rpartition("/")[2].rpartition(".")[2])
                    signed = json.loads(data).get("signed") if b"signed" in data else None
                    _assert_number_committed(peer, signed)
                else:
                    raise AssertionError(f"{path} is written inside a transaction")
                write(path, data)

            share.write = checked_write  # type: ignore[method-assign]
            network.tick_on_current_share(name)
    assert {"page", "json"} <= set(extensions)


def _assert_number_committed(peer: Any, signed: dict[str, Any] | None) -> None:
    if signed is None:
        return
    home = peer.home
    if signed["type"] == "soma/heartbeat/1":
        assert homes.get_value(home, state_keys.HEARTBEAT_SEQ) == signed["seq"]
    elif signed["type"] == "soma/receipt/1":
        assert homes.get_receipt_number(home, signed["author"]) == signed["seq"]
    elif signed["type"] == "soma/page/1":
        position = (signed["epoch"], signed["audience"], signed["seq"])
        assert position in {
            (page.epoch, page.audience, page.seq) for page in homes.list_pages(home)
        }


# ------------------------------------------------------------------------------ real processes


@pytest.fixture
def driver(tmp_path: Path) -> Callable[..., list[dict[str, Any]]]:
    """Return a function that runs `process_driver` and returns its JSON results."""

    def run(*arguments: object) -> list[dict[str, Any]]:
        process = subprocess.run(
            [
                sys.executable,
                "-m",
                "tests.support.process_driver",
                str(tmp_path),
                *map(str, arguments),
            ],
            capture_output=True,
            text=True,
            timeout=100,
            cwd=Path(__file__).parents[3],
        )
        assert process.returncode == 0, process.stderr
        return [json.loads(line) for line in process.stdout.splitlines()]

    return run


@pytest.mark.integration
@pytest.mark.parametrize("action", [pytest.param("tick", marks=pytest.mark.slow), "send"])
@pytest.mark.parametrize("target", [pytest.param("share", marks=pytest.mark.slow), "home"])
def test_sigkill_at_any_point_of_a_real_process_loses_and_duplicates_nothing(
    driver: Callable[..., list[dict[str, Any]]], action: str, target: str
) -> None:
    """TICK-2, SEND-1, SEND-2."""
    clean, *trials = driver("kill", action, target)
    killed = [trial for trial in trials if trial["signal"] == signal.SIGKILL]
    assert len(killed) >= 4
    assert len(killed) >= len(trials) * 3 // 4, "only calls that fail anyway may survive"
    for trial in trials:
        if action == "tick" or trial["processed"] == clean["processed"]:
            assert trial["processed"] == clean["processed"], trial["at"]
        else:
            without_sent = {
                name: [text for text in texts if text != "core: sent"]
                for name, texts in clean["processed"].items()
            }
            assert trial["processed"] == without_sent, trial["at"]
        assert trial["open"] == 0
        assert trial["problems"] == []
