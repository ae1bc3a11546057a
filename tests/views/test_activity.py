"""For people: how neighbours were for four weeks, and what happened between two visits."""

from __future__ import annotations

from peer.stewards.halts import sign_halt
from peer.storage.neighbours import HISTORY_SLOTS
from peer.views.activity import MAX_ENTRIES, summarize_activity
from soma_protocol.messages import Alert, Question
from tests.support import homes
from tests.support.network import SIX_HOURS_MS, Network, make_insight, make_network


def beats(network: Network, whose: str, of: str) -> str:
    peer = network.peers[whose]
    return homes.get_liveness_history(peer, peer.clock.wall_ms())[of]


def told(network: Network, since_ms: int, whose: str = "core") -> list[tuple[str, str]]:
    return [(one.text, one.said) for one in summarize_activity(network.peers[whose], since_ms)]


def test_each_six_hours_leave_one_letter_the_worst_that_was_seen() -> None:
    network = make_network("core", "scout")
    before = len(beats(network, "core", "scout").strip())
    network.run_rounds(3)
    assert beats(network, "core", "scout").strip()[before:] == "|||"
    for _ in range(30):
        network.clock.advance(SIX_HOURS_MS)
        network.tick("core")
    letters = beats(network, "core", "scout")
    assert len(letters) == HISTORY_SLOTS
    assert letters.endswith("xxxx")
    network.run_rounds(2, hours=1)
    assert beats(network, "core", "scout")[-1] == "x", "what was bad is not forgotten at once"


def test_a_time_in_which_nobody_looked_is_blank_and_old_letters_go() -> None:
    network = make_network("core", "scout")
    network.run_rounds()
    network.clock.advance(5 * SIX_HOURS_MS)
    assert beats(network, "core", "scout").endswith("|     ")
    network.run_rounds()
    assert beats(network, "core", "scout")[-7:-1] == "|     "
    network.clock.advance(2 * HISTORY_SLOTS * SIX_HOURS_MS)
    assert beats(network, "core", "scout") == " " * HISTORY_SLOTS


def test_a_tick_writes_no_letter_that_is_there_already() -> None:
    network = make_network("core", "scout")
    network.run_rounds()
    home = network.peers["core"].home
    before = homes.get_change_stamp(home, "beats")
    network.run_rounds(2, hours=0.01)
    assert homes.get_change_stamp(home, "beats") == before


def test_halted_and_back() -> None:
    network = make_network("core", "scout")
    sign_halt(network.signing, "scout@lab.eu", "a test")
    network.run_rounds(1)
    assert beats(network, "core", "scout")[-1] == "-"
    assert told(network, 0)[-1] == ("a steward halted scout", "a test")


def test_what_has_one_cause_is_one_sentence() -> None:
    network = make_network("core", "scout", "smith", "warden", "ada")
    network.run_rounds()
    since = network.clock.wall_ms()
    for _ in range(40):
        network.clock.advance(SIX_HOURS_MS)
        network.tick("core")
        network.tick("ada")
    home = network.peers["core"].home
    now = network.clock.wall_ms()
    with home.transaction():
        for n in range(27):
            homes.add_task(home, f"task{n}", f"text {n}", now)
            task = homes.claim_task(home, 0, now)
            assert task is not None
            homes.apply_task_event(home, task, "given up", now, why="the limit was reached")
    assert told(network, since) == [
        ("scout, smith and warden fell silent", ""),
        ("27 tasks failed for one reason", "the limit was reached"),
    ]
    network.run_rounds(3)
    assert told(network, since)[0] == ("scout, smith and warden were silent for a while", "")
    assert told(network, now + 1) == []


def test_a_night_is_seven_sentences_and_the_worst_is_among_them() -> None:
    names = ("core", "scout", "smith", "warden", "ada", "bob", "eve", "joe", "kim", "lea")
    network = make_network(*names)
    since = network.clock.wall_ms()
    for name in names[1:]:
        network.send(name, "all", make_insight(f"{name} knows\nthis", "x"))
        network.send(name, "all", make_insight(f"{name} knows more", "x"))
    network.send("scout", "all", Question(text="why?", topics=("x",)))
    network.send("lea", "all", Alert(text="my disk is full", severity="critical"))
    network.run_rounds(2)
    found = told(network, since)
    assert len(found) == MAX_ENTRIES
    assert ("lea is in trouble", "my disk is full") in found
    assert all(said and "\n" not in said for _, said in found)
    assert any(text.endswith("learned 2 things, the last one") for text, _ in found)
