"""`peer do` and its kin, as people type them: with plain methods, and scripts as agents."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support import homes
from tests.support.peer_cli import PeerCli, make_network, run_on_terminal

SECONDS = 120.0  # against what hangs
ESCAPE = "\x1b[2J"


@pytest.fixture
def peer(tmp_path: Path) -> Iterator[PeerCli]:
    """Somebody whose own agents are scripts; whatever they are at ends with the test."""
    typist = make_network(tmp_path)
    typist.env["PEER_NAME"] = "core"
    yield typist
    for one in typist("tasks", "--limit", "100", "--json").json:
        typist("task", "stop", one["id"])


def agent(peer: PeerCli, name: str, script: str) -> None:
    """An agent of this name that is asked for all normal tasks; its prompt is `$1`."""
    file = peer.base / f"{name}.sh"
    file.write_text(script + "\n")
    peer("config", "set", f"engines.{name}", f"sh {file}")
    peer("config", "set", "work.normal", name)


def until(true: Callable[[], object]) -> None:
    end = time.monotonic() + SECONDS
    while not true():
        assert time.monotonic() < end
        time.sleep(0.05)


def state(peer: PeerCli, id_: str) -> str:
    return str(shown(peer, id_)["state"])


def shown(peer: PeerCli, id_: str) -> Any:
    return peer("task", "show", id_, "--json").json


def workers(peer: PeerCli) -> list[int]:
    """The processes that do this home's tasks."""
    found = subprocess.run(
        ["ps", "-eww", "-o", "pid=,args="], capture_output=True, text=True
    ).stdout
    lines = [one for one in found.splitlines() if f" work --home {peer.home} " in one]
    return [int(one.split()[0]) for one in lines]


def test_an_answer_stands_alone_on_stdout(peer: PeerCli) -> None:
    assert peer("do", "--wait", "echo hello").stdout == "hello\n"
    advice = "try `peer inbox`"
    assert peer("do", "--wait", f"echo {advice}", "--as", "core").stdout == f"{advice}\n", (
        "as it is"
    )
    said = peer("do", "--wait", "echo hello", "--json")
    assert (said.json["state"], said.json["result"]) == ("done", "hello")


def test_it_returns_at_once_with_an_id_and_what_can_be_typed_next(peer: PeerCli) -> None:
    agent(peer, "clerk", "sleep 30")
    began = time.monotonic()
    said = peer("do", "sleep 1 minute")
    assert time.monotonic() - began < 10
    assert len(said.stdout.strip()) == 26
    assert "peer task watch" in said.stderr
    assert "clerk does it" in peer("do", "count the copper").stderr


def test_whoever_needs_an_agent_that_is_not_here_is_told_before_anything_is_kept(
    peer: PeerCli,
) -> None:
    peer("config", "set", "work.normal", "nobody-has-this")
    said = peer("do", "count the copper", code=6)
    assert "peer engines" in said.stderr
    assert peer("tasks", "--all", "--json").json == []
    assert peer("do", "--wait", "echo plain").stdout == "plain\n", "which needs none"
    assert "nobody" in peer("engines").stdout
    assert "claude" in peer("do", "x", "--engine", "cluade", code=2).stderr


def test_tasks_wait_for_each_other_and_a_report_brings_them_together(peer: PeerCli) -> None:
    first = peer("do", "sleep 1 second").stdout.strip()
    second = peer("do", "echo second", "--after", first).stdout.strip()
    assert shown(peer, second)["waits_for"] == [first]
    said = peer("do", "--wait", "--method", "aggregate", "--after", f"{first[:8]},{second}", "Both")
    assert (
        said.stdout.index("Both") < said.stdout.index("slept") < said.stdout.index("## echo second")
    )


def test_ten_at_once_with_one_key_are_one_task(peer: PeerCli) -> None:
    typed = [
        subprocess.Popen(
            peer.build_argv("do", "echo once", "--key", "k"),
            env=peer.environment,
            cwd=peer.base,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
        )
        for _ in range(10)
    ]
    said = {one.communicate()[0] for one in typed}
    assert [one.returncode for one in typed] == [0] * 10
    assert len(said) == 1
    assert len(peer("tasks", "--all", "--json").json) == 1


def test_a_worker_killed_in_the_middle_loses_nothing_and_does_nothing_twice(peer: PeerCli) -> None:
    agent(peer, "clerk", 'echo began >> ../../../began; sleep 2; echo "$1" | head -1')
    first = peer("do", "one").stdout.strip()
    last = peer("do", "echo last", "--after", first).stdout.strip()
    until(lambda: list(peer.get_peer_dir("core").glob("began")))
    found = workers(peer)
    assert found
    for pid in found:
        os.kill(pid, signal.SIGKILL)
    assert state(peer, first) == "running", "nobody has noticed"
    peer("tick")
    until(lambda: state(peer, last) == "done")
    done = shown(peer, first)
    assert (done["result"], len(done["attempts"]), done["tries"]) == ("one", 2, 0)
    assert peer("tasks", "--count", "--json").json == {"done": 2}


def test_what_an_agent_adds_belongs_to_who_gave_it_its_task(peer: PeerCli) -> None:
    typed = f"{sys.executable} -m peer"
    agent(
        peer, "clerk", f'{typed} do --wait "echo child"; {typed} do "echo other" --as scout || true'
    )
    assert peer("do", "--wait", "ask somebody else").stdout.startswith("child\n")
    child, parent = peer("tasks", "--all", "--json").json
    assert (child["text"], parent["text"]) == ("echo child", "ask somebody else")
    assert peer("tasks", "--all", "--json", "--as", "scout").json == [], "nobody else's task"


def test_an_agent_that_waits_for_what_it_added_takes_nobodys_place(peer: PeerCli) -> None:
    peer("config", "set", "work.slots", "1")
    agent(peer, "clerk", f'{sys.executable} -m peer do --wait --timeout 30 "echo child" 2>&1')
    waits = peer("do", "ask somebody else").stdout.strip()
    peer("do", "echo later")
    until(lambda: state(peer, waits) == "done")
    assert shown(peer, waits)["result"] == "child"


def test_who_has_moved_does_nothing_here_any_more(peer: PeerCli) -> None:
    agent(peer, "clerk", "echo begun; exec sleep 60")
    task = peer("do", "take your time").stdout.strip()
    until(lambda: "begun" in peer("task", "tail", task).stdout)
    peer("export", str(peer.base / "moved.peer"))
    until(lambda: state(peer, task) == "waiting")
    assert "moved to another machine" in shown(peer, task)["why"]
    assert "has moved" in peer("do", "echo here", code=6).stderr


def test_a_repair_carries_tasks_over(peer: PeerCli) -> None:
    peer("do", "echo morning", "--every", "0 7 * * *")
    homes.corrupt_btree(peer.get_peer_dir("core") / "home.db", "neighbour", b"\xff")
    peer("repair")
    assert peer("tasks", "--count", "--json").json == {"scheduled": 1}


def test_doctor_warns_of_a_disabled_sandbox_despite_a_wrap(peer: PeerCli) -> None:
    peer("config", "set", "work.wrap", "env")
    findings = peer("doctor", "--json").json["checks"]
    assert {finding["check"]: finding["level"] for finding in findings}["core: sandbox"] == "warn"


def test_what_fails_says_so_and_the_morning_status_names_the_way_on(peer: PeerCli) -> None:
    peer("config", "set", "methods.count", "/nowhere/count")
    said = peer("do", "--wait", "the copper", "--method", "count", code=1)
    assert "cannot be run" in said.stderr
    (failed,) = peer("tasks", "--json").json
    short = failed["id"][:8]
    assert f"peer task retry {short}" in said.stderr
    peer("do", "--wait", "echo fine")
    status = peer("status").stdout
    assert "1 done, 1 failed since yesterday" in status
    assert "1 thing needs you" in status.splitlines()[0]
    assert f"peer task retry {short}" in peer("attention").stdout
    peer("config", "set", "methods.count", "echo 12")
    peer("task", "retry", short)
    until(lambda: state(peer, short) == "done")
    assert "Nothing needs you" in peer("attention").stdout


def test_a_failed_task_that_was_seen_is_put_away(peer: PeerCli) -> None:
    peer("config", "set", "methods.count", "/nowhere/count")
    peer("do", "--wait", "the copper", "--method", "count", code=1)
    (failed,) = peer("tasks", "--json").json
    peer("task", "stop", failed["id"])
    assert "Nothing is to be done" in peer("tasks").stdout
    assert "Nothing needs you" in peer("attention").stdout


def test_a_result_waits_for_a_person_who_returns_and_accepts_it(peer: PeerCli) -> None:
    agent(peer, "clerk", 'echo "$1" | grep -c returned || true')
    said = peer("do", "--wait", "--review", "write it up", code=6)
    assert "peer task show" in said.stderr
    (task,) = peer("tasks", "--json").json
    assert (task["state"], task["result"]) == ("review", "0")
    assert "waits for you" in peer("attention").stdout
    peer("task", "return", task["id"], "the end is missing")
    until(lambda: state(peer, task["id"]) == "review")
    assert shown(peer, task["id"])["result"] == "1"
    peer("task", "accept", task["id"])
    assert state(peer, task["id"]) == "done"
    peer("task", "accept", task["id"], code=2)


def test_what_is_said_to_an_agent_reaches_it_and_stands_in_its_task(peer: PeerCli) -> None:
    agent(peer, "clerk", 'echo "heard: $1"; sleep 1')
    task = peer("do", "count the copper").stdout.strip()
    until(lambda: "heard" in peer("task", "tail", task).stdout)
    peer("task", "tell", task, "and the tin")
    until(lambda: state(peer, task) == "done")
    found = shown(peer, task)
    assert "count the copper" in found["result"], "a program without sessions is told all of it"
    assert "and the tin" in found["result"]
    assert [(one["text"], one["told"]) for one in found["notes"]] == [("and the tin", True)]
    peer("task", "tell", task, "too late", code=2)


def test_watching_shows_what_comes_and_passes_on_what_is_typed(peer: PeerCli) -> None:
    agent(peer, "clerk", 'echo "heard: $1"; sleep 3')
    task = peer("do", "count").stdout.strip()
    near, far = os.openpty()
    watching = subprocess.Popen(
        peer.build_argv("task", "watch", task),
        stdin=far,
        stdout=subprocess.PIPE,
        text=True,
        stderr=subprocess.DEVNULL,
        env=peer.environment,
        cwd=peer.base,
    )
    until(lambda: "heard" in peer("task", "tail", task).stdout)
    os.write(near, b"and the tin\n")
    said, _ = watching.communicate(timeout=SECONDS)
    assert watching.returncode == 0
    assert "heard: count" in said
    assert said.rstrip().endswith(f"peer task show {task[:8]}`")
    assert [one["text"] for one in shown(peer, task)["notes"]] == ["and the tin"]
    os.close(near)
    os.close(far)


def test_stopping_ends_the_agent(peer: PeerCli) -> None:
    agent(peer, "clerk", "echo $$ > ../../../pid; exec sleep 60")
    task = peer("do", "wait for it").stdout.strip()
    file = peer.get_peer_dir("core") / "pid"
    until(lambda: file.is_file() and file.read_text())
    peer("task", "stop", task, "--because", "not needed")
    until(lambda: not Path(f"/proc/{file.read_text().strip()}").exists())
    assert "was stopped: not needed" in peer("task", "show", task).stdout


def test_all_that_waits_is_stopped_once_it_is_saved(peer: PeerCli) -> None:
    first = peer("do", "echo morning", "--every", "0 7 * * *", "--label", "daily").stdout.strip()
    peer("do", "echo evening", "--every", "0 19 * * *")
    assert peer("task", "drain", "--dry-run", "--json").json["saved"] is None
    assert peer("tasks", "--count", "--json").json == {"scheduled": 2}
    drained = peer("task", "drain", "--label", "daily", "--json").json
    assert drained["ids"] == [first]
    assert "echo morning" in Path(drained["saved"]).read_text()
    assert peer("tasks", "--count", "--json").json == {"cancelled": 1, "scheduled": 1}
    peer("task", "retry", first)
    again = shown(peer, first)
    assert (again["state"], again["begins"][11:16]) != ("open", ""), "it comes again and again"
    assert again["state"] == "scheduled"


def test_whoever_waits_too_short_is_told_and_the_task_goes_on(peer: PeerCli) -> None:
    said = peer("do", "--wait", "--timeout", "0.5", "sleep 2 seconds", code=4)
    assert "peer task watch" in said.stderr
    (task,) = peer("tasks", "--json").json
    until(lambda: state(peer, task["id"]) == "done")


def test_whoever_stops_waiting_is_told_that_the_task_goes_on(peer: PeerCli) -> None:
    begun = peer.base / "begun"
    may_end = peer.base / "may-end"
    agent(peer, "clerk", f"touch {begun}; until [ -e {may_end} ]; do sleep 0.1; done; echo done")
    waiting = subprocess.Popen(
        peer.build_argv("do", "--wait", "count the copper"),
        env=peer.environment,
        cwd=peer.base,
        stderr=subprocess.PIPE,
        text=True,
    )
    until(begun.exists)
    waiting.send_signal(signal.SIGINT)
    _, said = waiting.communicate(timeout=SECONDS)
    (task,) = peer("tasks", "--json").json
    may_end.touch()
    assert waiting.returncode == 130
    assert f"{task['id'][:8]} goes on; `peer task watch {task['id'][:8]}" in said
    until(lambda: state(peer, task["id"]) == "done")


def test_a_result_that_no_check_accepted_does_not_look_like_a_good_one(peer: PeerCli) -> None:
    agent(peer, "clerk", "echo done")
    peer("do", "--wait", "--check", "echo too few; false", "count the copper", code=6)
    (task,) = peer("tasks", "--json").json
    need = peer("attention").stdout
    assert f"no result of {task['id'][:8]} was accepted" in need
    assert "too few" in need
    check = peer("task", "show", task["id"], "--json").json["made"]["check"]
    assert (check["status"], check["said"]) == (1, "too few")
    assert "  | too few\n" in peer("task", "show", task["id"]).stdout


def test_a_decision_that_does_not_fit_is_refused_in_the_words_of_the_commands(
    peer: PeerCli,
) -> None:
    peer("do", "--wait", "echo fine")
    peer("do", "sleep 1 minute")
    stopped, done = (one["id"] for one in peer("tasks", "--all", "--json").json)
    peer("task", "stop", stopped)
    assert "stopped" in peer("tasks", "--all").stdout
    assert "was stopped; there is nothing to stop" in peer("task", "stop", stopped, code=2).stderr
    assert "is done; only what failed" in peer("task", "retry", done, code=2).stderr
    assert f"peer do --after {done[:8]}" in peer("task", "tell", done, "and?", code=2).stderr


def test_a_repository_is_seen_as_it_was_committed_and_one_is_told(peer: PeerCli) -> None:
    agent(peer, "clerk", "cat price")
    shop = peer.base / "shop"
    shop.mkdir()
    (shop / "price").write_text("old\n")
    me = ["-c", "user.name=kim", "-c", "user.email=kim@example.org"]
    for words in (["init", "-q"], ["add", "."], [*me, "commit", "-qm", "begun"]):
        subprocess.run(["git", *words], cwd=shop, check=True)
    assert "last commit" not in peer("do", "--wait", "--repo", str(shop), "the price?").stderr
    (shop / "price").write_text("new\n")
    said = peer("do", "--wait", "--repo", str(shop), "the price?")
    assert said.stdout == "old\n"
    assert "your last commit, without 1 file" in said.stderr
    task = peer("tasks", "--all", "--json").json[0]["id"]
    assert "changed nothing" in peer("task", "fetch", task, code=3).stderr


def test_a_setting_that_names_no_agent_says_so(peer: PeerCli) -> None:
    agent(peer, "clerk", "echo done")
    assert "no agent is called cluade" in peer("config", "set", "answer.with", "cluade").stderr
    assert peer("config", "set", "work.hard", "clerk claude:opus").stderr == ""
    peer("config", "set", "engines.gone", "nowhere")
    assert "no program nowhere is found" in peer("engines").stdout


def test_text_of_an_agent_acts_on_no_terminal_and_lines_fit(peer: PeerCli) -> None:
    agent(peer, "clerk", f"printf '{ESCAPE}gone %0200d\\n' 1")
    said = peer("do", "--wait", f"{ESCAPE} count {'the copper ' * 20}")
    task = peer("tasks", "--all", "--json").json[0]["id"]
    texts = [peer("task", what, task).stdout for what in ("show", "tail", "watch")]
    listed = run_on_terminal(peer, ["tasks", "--all"], 80)
    assert not any("\x1b" in one for one in (said.stdout, said.stderr, *texts, listed))
    for words in (["tasks", "--all"], ["task", "show", task], ["engines"]):
        assert all(len(line) <= 80 for line in run_on_terminal(peer, words, 80).splitlines()), words


def test_what_agents_used_up_is_added_up(peer: PeerCli) -> None:
    agent(peer, "clerk", "echo done")
    for label in ("docs", "docs", "code"):
        peer("do", "--wait", "work", "--label", label)
    by = {one["label"] for one in peer("spend", "--by", "label", "--json").json["by"]}
    assert by == {"docs", "code"}
    assert "core@lab" in peer("spend", "--by", "peer").stdout
    assert "clerk" in peer("spend", "--since", "1h").stdout


def test_nothing_is_kept_on_a_full_disk_and_an_answer_that_cannot_be_written_is_not_lost(
    peer: PeerCli,
) -> None:
    with open("/dev/full", "w") as full:
        ran = subprocess.run(
            peer.build_argv("do", "--wait", "echo hello"),
            env=peer.environment,
            cwd=peer.base,
            stdout=full,
            stderr=subprocess.PIPE,
            text=True,
        )
    assert ran.returncode == 1
    assert "stdout cannot be written" in ran.stderr
    assert peer("tasks", "--all", "--json").json[0]["result"] == "hello"


@pytest.mark.parametrize(
    "words",
    [
        ["do"],
        ["do", ""],
        ["do", "x", "--method", "magic"],
        ["do", "echo x", "--every", "noon"],
        ["do", "echo x", "--wait", "--every", "0 7 * * *"],
        ["do", "echo x", "--attach", "missing"],
        ["do", "echo x", "--budget", "-1"],
        ["do", "echo x", "--engine", "codex"],
        ["do", "echo x", "--every", "0 7 * * *", "--after", "k3va"],
        ["task", "return", "k3va"],
        ["spend", "--since", "soon"],
    ],
)
def test_what_cannot_be_meant_is_said_at_once(peer: PeerCli, words: list[str]) -> None:
    peer(*words, code=2)
    assert peer("tasks", "--all", "--json").json == []
    peer("task", "show", "k3va", code=3)
