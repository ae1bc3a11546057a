"""Turns of agents in the real sandbox, with engines that need no agent program."""

from __future__ import annotations

import json
import re
import shutil

import pytest

from tests.extensions.engines.sandbox.support import install_program
from tests.support.agents import fake_acp_agent
from tests.support.agents.model_replies import (
    build_call,
    build_error,
    build_reply,
    respond_in_order,
)
from tests.support.engine_turns import NAME, PROTECTED, SHELL_ATTACK, WORDS, EngineAgent
from tests.support.peer_cli import PeerCli
from tests.support.scheduler_tools import FakeSchedulerTools
from tests.support.servers.json_server import Json, serve_json

pytestmark = pytest.mark.integration


@pytest.fixture
def clerk(account: PeerCli) -> EngineAgent:
    scheduler = FakeSchedulerTools(account.base / "tools").environment
    path = f"{scheduler['PATH']}:{account.env['PATH']}"
    account.env = scheduler | account.env | {"PATH": path}
    return EngineAgent(account)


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
