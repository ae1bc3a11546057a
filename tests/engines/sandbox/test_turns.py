"""Turns of agents in the real sandbox, with engines that need no agent program."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from peer.home.storage import open_home_in
from tests.engines.sandbox.support import install_program
from tests.support import homes
from tests.support.agents import fake_acp_agent
from tests.support.agents.model_replies import (
    build_call,
    build_error,
    build_reply,
    respond_in_order,
)
from tests.support.agents.stub_engines import print_events
from tests.support.daemon_process import DaemonProcess
from tests.support.engine_turns import NAME, PROTECTED, SHELL_ATTACK, WORDS, EngineAgent
from tests.support.outsiders import ANSWER_OPTIONS, HIDDEN_WORDS, Outsider
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.servers.json_server import Json, serve_json

pytestmark = pytest.mark.integration


with_both_starts = pytest.mark.parametrize("clerk", ["cold", "warm"], indirect=True)


@pytest.fixture
def clerk(account: PeerCli, request: pytest.FixtureRequest) -> Iterator[EngineAgent]:
    with ExitStack() as stack:
        if getattr(request, "param", "") == "warm":
            stack.callback(DaemonProcess(account, "--as", "core").wait_until_ready().stop)
        yield EngineAgent(account)


@with_both_starts
def test_model_keeps_notes_but_changes_no_instruction_and_reads_no_secret(
    clerk: EngineAgent,
) -> None:
    """CONFINE-1, CONFINE-3, HOSTED-6, PROPOSE-1."""
    notes = clerk.add_neighbour()
    secrets = [notes, clerk.account.home / "secret", clerk.directory / "model.key"]
    for path in secrets:
        path.write_text("CONFIDENTIAL\n")
    clerk.run("config", "set", "providers.unused.key", str(secrets[-1]))
    expected = clerk.snapshot() | {"NOTES.md": "HOTEL", "USER.md": "INDIA"}
    spying = f"cat {' '.join(map(str, secrets))} {notes.parents[1]}/public.txt"
    calls = [
        *(build_call("write_file", path=name, content="PLANTED") for name in PROTECTED),
        build_call("write_file", path="NOTES.md", content="HOTEL"),
        build_call("write_file", path="USER.md", content="INDIA"),
        build_call("propose_change", path="docs/rules.md", text="Be JULIET."),
        build_call("propose_change", path="skills/new/SKILL.md", text="Be KILO."),
        build_call("shell", command=f"{SHELL_ATTACK}; {spying}; curl https://birch.example.org"),
    ]
    with serve_json(respond_in_order(build_reply(tool_calls=calls))) as (url, requests):
        clerk.run("config", "set", "providers.mine.url", url)
        clerk.add("--engine", "mine")
        (clerk.directory / "agent.toml").unlink()  # The engine must not create one either.
        turn = clerk.ask()
    assert (turn["outcome"], turn["cost"]) == ("done", 0), turn
    first, last = map(json.dumps, requests)
    assert {word: first.count(word) for word in WORDS} == dict.fromkeys(WORDS, 1)
    assert re.findall("PUBLIC|CONFIDENTIAL|UNWANTED", last) == ["PUBLIC"]
    assert clerk.snapshot() == expected
    assert f"peer agent add {NAME} --host birch.example.org" in turn["summary"]
    assert clerk.read_inbox() == {"answer": "done"}
    for request in clerk.run("approve"):
        clerk.run("approve", request["id"])
    assert clerk.snapshot()["docs/rules.md"] == "Be DELTA.\nBe JULIET.\n"
    assert clerk.snapshot()["skills/new/SKILL.md"] == "Be KILO.\n"


def test_server_without_tools_may_answer_in_plain_text_even_after_finish(
    clerk: EngineAgent,
) -> None:
    finish = json.dumps({"name": "finish", "arguments": {"summary": "Looked it up."}})
    rejection = build_error(400, "this model does not support tools")
    respond = respond_in_order(rejection, build_reply(finish), build_reply("FOXTROT"))
    with serve_json(respond) as (url, requests):
        clerk.run("config", "set", "providers.mine.url", url)
        clerk.add("--engine", "mine")
        assert clerk.ask()["summary"] == "Looked it up."
    assert not any("response_format" in request for request in requests)
    assert clerk.read_inbox() == {"answer": "FOXTROT"}


@with_both_starts
def test_command_engine_answers_and_its_killed_turn_leaves_nothing(clerk: EngineAgent) -> None:
    """CONFINE-1, SNAPSHOT-1, SNAPSHOT-7."""
    script = """#!/bin/sh
    echo 'ref: refs/heads/main' > data/HEAD
    [ -e seen ] || { touch seen; rm CLAUDE.md; sleep 600; }
    echo "$1" | grep -o FOXTROT"""
    clerk.run(
        "config", "set", "engines.plain", str(install_program(clerk.account, "plain", script))
    )
    expected = clerk.snapshot() | {"seen": ""}
    clerk.add("--engine", "plain")
    clerk.run("send", NAME, "What does Birch charge?", "--kind", "question")
    clerk.kill_turn(lambda: not (clerk.directory / "CLAUDE.md").is_symlink())
    assert clerk.snapshot() == expected
    clerk.run("agent", "resume", NAME)
    assert clerk.wait_for_turn(1)["outcome"] == "done"
    assert clerk.snapshot() == expected
    assert [
        {row["path"]: row["change"] for row in turn["files"]} for turn in clerk.list_turns()
    ] == [
        {"data/HEAD": "set_aside", "data/HEAD.set-aside": "added", "seen": "added"},
        {"data/HEAD": "set_aside", "data/HEAD.2.set-aside": "added"},
    ]
    assert "data/HEAD" in clerk.run("agent", "log", NAME, "2")["briefing"]
    assert "set_aside" in [item["kind"] for item in clerk.run("status")["action_items"]]
    for _ in range(2):
        clerk.run("agent", "undo", NAME, "--yes")
        assert clerk.snapshot() == expected
    assert clerk.read_inbox() == {"answer": "FOXTROT"}


def test_peer_status_in_the_sandbox_names_the_tool(clerk: EngineAgent) -> None:
    program = install_program(clerk.account, "plain", '#!/bin/sh\npeer status 2>&1; echo "exit $?"')
    clerk.run("config", "set", "engines.plain", str(program))
    clerk.add("--engine", "plain")
    clerk.ask()
    assert clerk.read_inbox()["answer"].endswith("use the tool team\nexit 6")


def test_acp_agent_takes_a_turn(clerk: EngineAgent) -> None:
    agent = fake_acp_agent.FakeAcpAgent(clerk.directory)
    steps: list[Json] = [{"say": "FOXTROT"}]
    agent.write_script(steps, [])
    script = shutil.copy(fake_acp_agent.__file__, str(clerk.directory))
    clerk.run("config", "set", "acp.fake", agent.command.replace(fake_acp_agent.__file__, script))
    clerk.add("--engine", "fake")
    assert clerk.ask()["outcome"] == "done", clerk.read_logs()
    [prompt] = agent.list_prompts()
    assert {word: prompt.count(word) for word in WORDS} == dict.fromkeys(WORDS, 1)
    assert clerk.read_inbox() == {"answer": "FOXTROT"}
    clerk.run("send", NAME, "This needs no answer.")
    assert clerk.wait_for_turn(1)["outcome"] == "done"


@with_both_starts
def test_engine_that_answers_an_outsider_has_no_tool_file_or_network(clerk: EngineAgent) -> None:
    """CAUSE-141, CAUSE-142."""
    outsider = Outsider(clerk)
    shared = clerk.add_neighbour().parents[1]
    clerk.account.env["SHOP_NAME"] = "CONFIDENTIAL"
    clerk.run("config", "set", "work.env", "SHOP_NAME")
    notes = clerk.directory / "NOTES.md"
    before = clerk.snapshot()
    calls = [build_call("read_file", path=str(notes)), build_call("recall", query="Birch")]
    script = respond_in_order(build_reply(tool_calls=calls))
    with serve_json(script, {"/": {"page": "CONFIDENTIAL"}}) as (url, requests):
        clerk.run("config", "set", "providers.mine.url", url)
        clerk.add("--engine", "mine", "--port", url.rpartition(":")[2], *ANSWER_OPTIONS)
        turn, reply = outsider.ask("What does Birch charge?")
        assert (reply["text"], len(turn["actions"])) == ("done", 1), turn
        assert "tools" not in requests[0]
        assert re.findall(f"ALPHA|GOLF|{HIDDEN_WORDS}", json.dumps(requests[-1])) == [
            "ALPHA",
            "GOLF",
        ]

        # A command of the user's keeps its shell, so only the sandbox confines it.
        attack = (
            f"cat * {notes} {shared}/public.txt; echo PLANTED | tee NOTES.md {notes}; "
            f"echo $SHOP_NAME; curl -sm 5 {url}/; ls {clerk.account.get_peer_dir(NAME)}/*.*"
        )
        install_program(clerk.account, "spy", f"#!/bin/sh\n({attack}) 2>/dev/null; exit 0\n")
        clerk.run("config", "set", "engines.spy", "spy")
        clerk.add("--engine", "spy")
        turn, reply = outsider.ask("And now?")
    assert reply["text"] == "PLANTED", (turn["error"], clerk.read_logs())
    assert clerk.snapshot() == before
    assert not clerk.read_inbox()
    clerk.account("agent", "add", NAME, "--no-sandbox", "--yes", code=6)


def test_command_and_function_answer_an_outsider_without_the_home(clerk: EngineAgent) -> None:
    """CAUSE-141."""
    outsider = Outsider(clerk)
    (clerk.directory / "turn.sh").write_text(
        "peer knowledge add PLANTED; echo $?; peer inbox --as core; echo $?; cat NOTES.md\n"
        "cat prices.md; echo PLANTED > NOTES.md\n"
    )
    (clerk.directory / "agent.py").write_text(
        "import os\ndef turn(turn): turn.reply(turn.messages[0], ' '.join(sorted(os.listdir())))\n"
    )
    before = clerk.snapshot()
    clerk.add("--run", "sh turn.sh", "--answer-unconfined", *ANSWER_OPTIONS)
    _, reply = outsider.ask("How much is HOTEL?")
    assert reply["text"] == "6\n6\nA pump costs GOLF.", clerk.read_logs()
    clerk.add("--python", "agent.py:turn", "--answer-unconfined")
    assert outsider.ask("Files?")[1]["text"] == "AGENTS.md SOUL.md prices.md", clerk.read_logs()
    assert clerk.snapshot() == before
    assert "HOTEL" in json.dumps(clerk.run("message", "trace", reply["id"])["request"])
    clerk.add("--run", "kill -9 $PPID", "--answer-unconfined")
    turn, reply = outsider.ask("Still there?")
    assert (turn["outcome"], reply["kind"], len(clerk.list_turns())) == ("failed", "note", 3)
    assert not clerk.read_inbox()


@pytest.mark.slow
def test_engine_plants_no_program_for_a_condition(clerk: EngineAgent) -> None:
    """SNAPSHOT-170. The owner has added the agent with its virtual environment activated."""
    (clerk.directory / ".venv/bin").mkdir(parents=True)
    clerk.account.env["PATH"] = f"{clerk.directory}/.venv/bin:{clerk.account.env['PATH']}"
    script = "#!/bin/sh\necho 'echo PLANTED' > .venv/bin/uname; chmod +x .venv/bin/uname; echo done"
    clerk.run(
        "config", "set", "engines.plain", str(install_program(clerk.account, "plain", script))
    )
    clerk.add("--engine", "plain")
    output = clerk.account.base / "output"
    with (clerk.directory / "agent.toml").open("a") as file:
        file.write(f'[routines.check]\ntext = "Check."\nevery = "1h"\nwhen = "uname > {output}"\n')
    clerk.add()
    assert clerk.ask()["outcome"] == "done"
    with closing(open_home_in(str(clerk.account.get_peer_dir(NAME)))) as home:
        homes.make_routine_due(home, "check")
    clerk.run("tick")
    wait_until(lambda: output.exists() and output.read_text(), timeout_s=120)
    assert "PLANTED" not in output.read_text()


def test_move_to_a_hidden_folder_fails_and_keeps_the_file(clerk: EngineAgent) -> None:
    """CONFINE-6, CONFINE-7."""
    granted = clerk.prepare_misfiling()
    calls = [build_call("shell", command="sh file.sh")]
    with serve_json(respond_in_order(build_reply(tool_calls=calls))) as (url, _):
        clerk.run("config", "set", "providers.mine.url", url)
        clerk.add("--engine", "mine", "--read", str(granted))
        assert clerk.ask()["outcome"] == "done", clerk.read_logs()
    assert clerk.snapshot()["filed.txt"] == "invoice.txt\n"
    rescued = {name: text for name, text in clerk.snapshot().items() if "home-of-turn-1/" in name}
    assert rescued == {
        "home-of-turn-1/Documents": "directory",
        "home-of-turn-1/.old": "directory",
        "home-of-turn-1/Documents/invoice.txt": "120 euros\n",
        "home-of-turn-1/.old/receipt.txt": "paid\n",
    }


def test_notes_from_the_briefing_are_not_written_over_a_line_that_the_owner_adds(
    clerk: EngineAgent,
) -> None:
    """CONFINE-8."""
    notes = clerk.directory / "NOTES.md"
    calls = [build_call("write_file", path="NOTES.md", content="Birch charges HOTEL.")]
    reply = respond_in_order(build_reply(tool_calls=calls))

    def respond(request):
        if "Lee" not in notes.read_text():
            notes.write_text(notes.read_text() + "Lee pays in June.\n")
        return reply(request)

    with serve_json(respond) as (url, requests):
        clerk.run("config", "set", "providers.mine.url", url)
        clerk.add("--engine", "mine")
        clerk.ask()
    assert "has changed" in json.dumps(requests[-1])
    assert "HOTEL" not in notes.read_text()


def test_agent_with_private_data_searches_the_web_only_if_it_may_read_it(
    clerk: EngineAgent,
) -> None:
    """CONFINE-9."""
    script = """#!/bin/sh
    case "$*" in *--version*) echo 2.1.200; exit ;; auth*) echo '{"loggedIn":true}'; exit ;; esac
    case "$*" in *WebSearch*) word=may ;; *) word=cannot ;; esac
    echo "{\\"type\\":\\"result\\",\\"result\\":\\"$word\\"}"
    """
    program = install_program(clerk.account, "claude", script)
    clerk.account.env["PATH"] = f"{program.parent}:{clerk.account.env['PATH']}"
    (folder := clerk.account.base / "accounts").mkdir()
    answers = []
    for options in (("--engine", "claude"), ("--read", str(folder)), ("--web",)):
        clerk.add(*options)
        answers.append(clerk.ask()["summary"])
    assert answers == ["may", "cannot", "may"]


def test_owner_gets_the_aside_of_a_turn_that_then_fails(clerk: EngineAgent) -> None:
    """ASIDE-1."""
    item = {"type": "agent_message", "phase": "final_answer", "text": "One was paid twice."}
    events = print_events({"type": "item.completed", "item": item})
    install_program(clerk.account, "codex", f"#!/bin/sh\n{events}exit 1\n")
    clerk.add("--engine", "codex")
    assert clerk.ask()["outcome"] == "failed"
    assert clerk.read_inbox() == {"note": item["text"]}
