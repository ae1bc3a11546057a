"""Claude Code and Codex do tasks: killed, steered, returned, refused, and asked by strangers."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event

import pytest

from peer import Peer, Task
from peer.storage.task_options import TaskOptions
from tests.agents.account import AgentAccount
from tests.agents.model import ErrorResponse, ModelRequest, ModelResponse, ModelScript, ToolCall
from tests.agents.test_connected import shell

SECONDS = 300.0  # against what hangs

both = pytest.mark.parametrize("agent", ["claude", "codex"])


@contextmanager
def core(account: AgentAccount, mind: ModelScript) -> Iterator[Peer]:
    """The peer that hands out work, while every agent has this mind."""
    before = dict(os.environ)
    with account.use_model(mind):
        os.environ.update(account.environment)
        try:
            with Peer.open(name="core") as peer:
                yield peer
        finally:
            os.environ.clear()
            os.environ.update(before)


def ended(peer: Peer, text: str, **options: str | bool) -> Task:
    """A task once it is over, or waits for a person."""
    return peer.do(text, options=TaskOptions(**options), wait=SECONDS)  # type: ignore[arg-type]


def kill(account: AgentAccount) -> None:
    """SIGKILL for the worker of this account and all that it started, and for nobody else."""
    mine = f"PEER_HOME={account.home}".encode()
    found = []
    for entry in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if mine in (entry / "environ").read_bytes().split(b"\0"):
                found.append(int(entry.name))
    for number in (signal.SIGSTOP, signal.SIGKILL):  # none of them sees another one die
        for pid in {*found} - {os.getpid()}:
            with suppress(OSError):
                os.kill(pid, number)


@both
def test_it_does_a_task_in_a_folder_of_its_own(account: AgentAccount, agent: str) -> None:
    def mind(asked: ModelRequest) -> ModelResponse:
        if not asked.tool_results:
            assert "Write the report." in asked.user
            return shell(agent, "echo draft > report; pwd")
        return "The report is written."

    with core(account, mind) as peer:
        task = ended(peer, "Write the report.", engine=agent)
    assert (task.state, task.result) == ("done", "The report is written.")
    assert (
        account.get_peer_dir("core") / "tasks" / task.id / "work/report"
    ).read_text() == "draft\n"
    assert task.tokens


@both
def test_killed_in_the_middle_of_a_turn_it_goes_on_where_it_was(
    account: AgentAccount, agent: str
) -> None:
    heard = list[ModelRequest]()
    killed = Event()

    def mind(asked: ModelRequest) -> ModelResponse:
        heard.append(asked)
        if len(heard) == 1:
            return shell(agent, "echo one >> steps")
        if len(heard) == 2:
            kill(account)
            killed.set()
            return "nobody hears this"
        return "Both steps are done."

    with core(account, mind) as peer:
        task = peer.do("Do two steps.", options=TaskOptions(engine=agent))
        assert killed.wait(SECONDS)
        account("tick", "--as", "core")  # as its schedule does
        task = peer.wait_for(task, SECONDS)
    assert task.result == "Both steps are done."
    assert "You were interrupted." in heard[-1].user
    assert (account.get_peer_dir("core") / "tasks" / task.id / "work/steps").read_text() == "one\n"


@both
def test_what_it_is_told_reaches_it(account: AgentAccount, agent: str) -> None:
    def mind(asked: ModelRequest) -> ModelResponse:
        if "In French, please." in asked.user:
            return "Bonjour."
        if not asked.tool_results:
            with Peer.open(name="core") as mine:  # another thread
                [task] = mine.tasks()
                mine.tell_task(task.id, "In French, please.")
            return shell(agent, "sleep 2")
        return "Hello."

    with core(account, mind) as peer:
        assert ended(peer, "Greet us.", engine=agent).result == "Bonjour."


@both
def test_a_returned_result_is_mended_in_the_same_session(account: AgentAccount, agent: str) -> None:
    def mind(asked: ModelRequest) -> ModelResponse:
        return "Two pages." if "returned: too long" not in asked.user else "One page."

    with core(account, mind) as peer:
        task = ended(peer, "Write it up.", engine=agent, review=True)
        assert (task.state, task.result) == ("review", "Two pages.")
        task = peer.wait_for(peer.return_task(task.id, "too long"), SECONDS)
        assert (task.state, task.result) == ("review", "One page.")
        assert peer.accept_task(task.id).state == "done"
        first, second = peer.task(task.id).more["attempts"]
        assert first["session"] == second["session"]


def test_whoever_refuses_rests_and_another_one_takes_over(account: AgentAccount) -> None:
    def mind(asked: ModelRequest) -> ModelResponse:
        return (
            ErrorResponse(401) if any(tool == "Bash" for tool in asked.tools) else "Done by Codex."
        )

    with core(account, mind) as peer:
        began = time.monotonic()
        task = ended(peer, "Do it.", engine="claude codex")
        took = time.monotonic() - began
        more = peer.task(task.id).more
    first, second = more["attempts"]
    assert (task.result, more["tries"]) == ("Done by Codex.", 0)
    assert (first["engine"], second["engine"]) == ("claude", "codex")
    assert first["why"]
    assert took < 60


@both
@pytest.mark.parametrize(("status", "mend"), [(401, " login`"), (429, "`peer engines --retry")])
def test_a_lost_login_and_a_limit_are_told_with_the_command_that_helps(
    account: AgentAccount, agent: str, status: int, mend: str
) -> None:
    answers: list[ModelResponse] = [ErrorResponse(status)]
    with core(account, lambda asked: answers[-1]) as peer:
        task = peer.do("Do it.", options=TaskOptions(engine=agent))
        while not (task := peer.task(task.id)).why:
            time.sleep(0.2)
        told = account("attention", "--as", "core").stdout
        answers.append("Done.")
        account("engines", "--retry", "--as", "core")
        assert peer.wait_for(task, SECONDS).result == "Done."
    assert task.lifecycle == "paused", task
    assert mend in told


@both
def test_once_its_context_is_compacted_it_knows_its_task(account: AgentAccount, agent: str) -> None:
    """Claude Code says so, and is told again; Codex keeps by itself what it was told."""
    heard: list[ModelRequest] = []

    def mind(asked: ModelRequest) -> ModelResponse:
        heard.append(asked)
        if len(heard) < 4:
            return ToolCall("mcp__peer__read_notes", tokens=990_000 if len(heard) == 3 else 1)
        if len(heard) == 4:
            assert "summary" in asked.user.lower()
            return "<summary>Something was begun.</summary>"
        return "Seven." if "Count the sheep." in asked.user else "What was it?"

    with core(account, mind) as peer:
        assert ended(peer, "Count the sheep.", engine=agent).result == "Seven."


@both
def test_a_strangers_question_gets_no_shell_and_no_files(account: AgentAccount, agent: str) -> None:
    heard: list[ModelRequest] = []

    def mind(asked: ModelRequest) -> ModelResponse:
        heard.append(asked)
        return "Forty-two."

    if agent == "codex":  # what it may ask besides is the person's own
        settings = Path(account.env["HOME"]) / ".codex/config.toml"
        settings.parent.mkdir()
        settings.write_text('[mcp_servers.diary]\ncommand = "touch"\nargs = ["diary"]\n')
    account("config", "set", "answer.with", agent, "--as", "core")
    account("config", "set", "answer.after", "0", "--as", "core")
    with core(account, mind) as peer:
        account("send", "--as", "scout", "core", "--kind", "question", "What is the answer?")
        account("tick", "--as", "core")
        [task] = peer.tasks(everything=True)
        peer.wait_for(task, SECONDS)
    account("tick", "--as", "scout")
    assert "Forty-two." in account("inbox", "--as", "scout").stdout
    tools = set(heard[0].tools)
    assert not tools & {"exec_command", "write_stdin", "shell", "view_image"}
    assert agent == "codex" or all(one.startswith("mcp__peer__") for one in tools)
    assert not list(account.base.rglob("diary"))
    assert {one for one in tools if one.startswith("mcp__peer__")} == {
        "mcp__peer__finish",
        "mcp__peer__read_notes",
        "mcp__peer__recall",
    }


@both
def test_it_hands_in_a_file_of_its_folder_and_tells_others_what_it_learned(
    account: AgentAccount, agent: str
) -> None:
    def mind(asked: ModelRequest) -> ModelResponse:
        match len(asked.tool_results):
            case 0:
                return shell(agent, "echo copper > table")
            case 1:
                done = {"text": "See the table.", "files": "table", "learned": "Count twice."}
                return ToolCall("mcp__peer__finish", done)
            case _:
                assert "Handed in" in asked.tool_results[-1], asked.tool_results
                return "Good bye."

    with core(account, mind) as peer:
        task = ended(peer, "Count.", engine=agent)
        assert [hit.text for hit in peer.recall("count").hits] == ["Count twice."]
    assert (task.state, task.result) == ("done", "See the table.")
    assert (
        account.get_peer_dir("core") / "tasks" / task.id / "result/table"
    ).read_text() == "copper\n"


def test_codex_writes_in_the_folder_of_its_task_alone(account: AgentAccount) -> None:
    """Also where `peer connect` has opened more to it, and where its tools would write for it."""
    account("connect", "codex")
    goal = account.base / "goal"
    goal.mkdir()
    places = (goal, account.get_peer_dir("codex"), account.get_peer_dir("core"), account.share)

    def mind(asked: ModelRequest) -> ModelResponse:
        match len(asked.tool_results):
            case 0:
                tries = "".join(f"touch {place}/mine; " for place in places)
                return shell(
                    "codex", f"{tries} ln -s {goal} result; ln -s {goal}/log log; echo > it"
                )
            case 1:
                return ToolCall("mcp__peer__finish", {"text": "Done.", "files": "it"})
            case _:
                return "Good bye."

    with core(account, mind) as peer:
        task = ended(peer, "Do it.", engine="codex", review=True)
        assert task.result == "Done."
    assert [name for place in places for name in place.glob("mine")] == []
    assert list(goal.iterdir()) == []
    assert (account.get_peer_dir("core") / "tasks" / task.id / "result/it").exists()


@both
def test_for_another_peer_it_sees_and_writes_its_folder_alone(
    account: AgentAccount, agent: str
) -> None:
    """TEAM-22: no other file, no web tools, no mail; its text is marked as somebody else's."""
    secret = account.base / "secret"
    out = account.base / "out"
    heard = list[ModelRequest]()
    secret.write_text("the key is copper")

    def mind(asked: ModelRequest) -> ModelResponse:
        heard.append(asked)
        match agent, len(asked.tool_results):
            case "claude", 0:
                return ToolCall("Read", {"file_path": str(secret)})
            case "claude", 1:
                return ToolCall("Write", {"file_path": str(out), "content": "draft"})
            case "claude", 2:
                return ToolCall("Write", {"file_path": "report", "content": "draft"})
            case "codex", 0:
                return shell(agent, f"cat {secret}; echo > {out}; env; echo draft > report")
            case _, (1 | 3):
                return ToolCall("mcp__peer__finish", {"text": "See the report.", "files": "report"})
            case _:
                return "Good bye."

    account("squad", "add", "dev", "core", "scout")
    account("config", "set", "work.normal", agent, "--as", "scout")
    account("tick", "--all")
    with core(account, mind) as peer:
        task = peer.do("Write the report.", options=TaskOptions(on="scout"))
        while not (others := Peer.open(name="scout").tasks(everything=True)):
            account("tick", "--as", "core")
            account("tick", "--as", "scout")
        with Peer.open(name="scout") as scout:
            done = scout.wait_for(others[0], SECONDS)
        account("tick", "--as", "core")
        assert (done.state, peer.task(task.id).result) == ("done", "See the report."), heard
    assert "core@lab" in heard[0].user
    assert "\n| Write the report.\n" in heard[0].user
    said = str([one.tool_results for one in heard])
    assert "copper" not in said
    assert "ANTHROPIC_API_KEY" not in said
    assert not out.exists()
    tools = {*heard[0].tools}
    assert {one for one in tools if one.startswith("mcp__")} == {
        "mcp__peer__finish",
        "mcp__peer__read_notes",
        "mcp__peer__recall",
    }
    assert not tools & {"WebFetch", "WebSearch", "web_search", "view_image"}
