"""The `api` engine for pay-per-token models, tested against a fake provider."""

from __future__ import annotations

import asyncio
import json
import socket
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from peer.core.settings import ApiSettings
from peer.core.settings_editor import update_settings
from peer.worker import api_agent
from tests.support.json_server import Json, Responder, serve_json
from tests.support.peer_cli import PeerCli, make_network
from tests.support.polling import wait_until


def respond_as_anthropic(body: Json) -> tuple[int, Json]:
    """Call the tool `finish`, then end the turn."""
    usage = {"input_tokens": 1_000, "output_tokens": 100}
    last = body["messages"][-1]["content"]
    if isinstance(last, str):
        call = {"type": "tool_use", "id": "c1", "name": "finish", "input": {"text": "42"}}
        return 200, {"content": [{"type": "text", "text": "I see"}, call], "usage": usage}
    assert "Result submitted" in last[0]["content"], last
    return 200, {"content": [{"type": "text", "text": "done"}], "usage": usage}


def respond_as_openai(body: Json) -> tuple[int, Json]:
    usage = {"prompt_tokens": 1_000, "completion_tokens": 100}
    last = body["messages"][-1]
    function = {"name": "finish", "arguments": '{"text": "43"}'}
    message: Json = {"role": "assistant", "content": "done"}
    if last["role"] == "user":
        message |= {"tool_calls": [{"id": "c1", "type": "function", "function": function}]}
    return 200, {"choices": [{"message": message}], "usage": usage}


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def configure_api(cli: PeerCli, url: str, **overrides: str) -> None:
    """Configure core to use the paid model API at a URL."""
    values = {"paid": "yes", "url": url, "key": "MY_KEY", **overrides}
    api_settings = {f"api.{name}": value for name, value in values.items()} | {"work.normal": "api"}
    update_settings(str(cli.get_peer_dir("core")), api_settings)


@pytest.mark.parametrize(
    ("shape", "respond", "expected_result"),
    [
        ("anthropic", respond_as_anthropic, "42"),
        ("openai", respond_as_openai, "43"),
    ],
)
def test_api_agent_finishes_task_with_tools_and_records_its_cost(
    cli: PeerCli, shape: str, respond: Responder, expected_result: str
) -> None:
    with serve_json(respond) as (url, requests):
        configure_api(cli, url, shape=shape)
        env = {"MY_KEY": "secret"}
        argv = ("do", "--as", "core", "--wait", "--model", "tiny", "what is it?", "--json")
        task = cli(*argv, env=env).json
        assert requests[0]["model"] == "tiny"
        assert (task["result"], task["tokens"], task["cost"]) == (expected_result, 2_200, 0.009)
        assert "secret" in str(requests[0]["headers"])
        assert "add_task" in str(requests[0]["tools"])


def test_api_engine_is_refused_until_paid_api_use_is_enabled(cli: PeerCli) -> None:
    error = cli("do", "--as", "core", "--engine", "api", "what is it?", code=6).stderr
    assert "`peer config set api.paid yes" in error


def test_http_429_puts_the_api_engine_into_cooldown(cli: PeerCli) -> None:
    with serve_json(lambda body: (429, {"error": "rate limit"})) as (url, _):
        configure_api(cli, url)
        cli("do", "--as", "core", "what is it?")
        wait_until(lambda: "in cooldown until" in cli("engines", "--as", "core").stdout)
        cli("task", "stop", cli("tasks", "--as", "core", "--json").json[0]["id"], "--as", "core")


def test_refused_connection_puts_the_api_engine_into_cooldown(cli: PeerCli) -> None:
    with socket.socket() as closed_port:
        closed_port.bind(("127.0.0.1", 0))
        configure_api(cli, f"http://127.0.0.1:{closed_port.getsockname()[1]}")
        task_id = cli("do", "--as", "core", "--json", "what is it?").json["id"]
        wait_until(lambda: "in cooldown until" in cli("engines", "--as", "core").stdout)
        cli("task", "stop", task_id, "--as", "core")


class KilledError(BaseException):
    """Simulates the death of the process."""


class CrashingSession:
    """A model that calls three tools twice with the same IDs, and a crash at a given step."""

    TOOLS = ("recall", "send_message", "add_task")

    def __init__(self, log: Path, shape: str, step: int) -> None:
        self.log = log
        self.shape = shape
        self.steps_left = step
        self.executed: list[str] = []
        self.tool_results: list[str] = []

    def step(self) -> None:
        self.steps_left -= 1
        if self.steps_left == 0:
            with self.log.open("ab") as file:
                file.write(b'{"done": "recall", "sa')
            raise KilledError

    def post_json(self, url: str, body: Json, *args: object) -> Json:
        """Answer a request, checking as real providers do that each call has exactly one result."""
        messages = body["messages"]
        lists = [sent["content"] for sent in messages if isinstance(sent["content"], list)]
        parts = [*messages, *(part for content in lists for part in content)]
        self.tool_results = [
            part["content"] for part in parts if {"tool_call_id", "tool_use_id"} & {*part}
        ]
        turn = min(sum(sent["role"] == "assistant" for sent in messages), 2)
        assert len(self.tool_results) == 3 * turn
        self.step()
        tool_names = self.TOOLS * (turn < 2)
        arguments = {"turn": turn}
        uses = [
            {"type": "tool_use", "id": name, "name": name, "input": arguments}
            for name in tool_names
        ]
        calls = [
            {"id": name, "function": {"name": name, "arguments": json.dumps(arguments)}}
            for name in tool_names
        ]
        message = {"role": "assistant", "content": "done", "tool_calls": calls}
        content = [{"type": "text", "text": "done"}, *uses]
        return {"content": content, "choices": [{"message": message}]}

    async def call_tool(self, name: str, arguments: Json) -> Any:
        self.executed.append(f"{name} {arguments['turn']}")
        self.step()
        return SimpleNamespace(content=[SimpleNamespace(text=self.executed[-1])])

    def run(self) -> Json:
        tools = [SimpleNamespace(name=name, description="", input_schema={}) for name in self.TOOLS]
        job = {"log": str(self.log), "model": "", "micro_usd": 0, "session": "api-0"}
        return asyncio.run(
            api_agent.ApiAgent(job, ApiSettings(shape=self.shape), self, tools).run("go")
        )


@pytest.mark.parametrize("shape", ["anthropic", "openai"])
def test_api_agent_resumes_after_crash_at_any_step_without_sending_a_message_twice(
    tmp_path: Path, shape: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    all_calls = [f"{name} {turn}" for turn in (0, 1) for name in CrashingSession.TOOLS]
    for step in count(1):
        session = CrashingSession(tmp_path / str(step), shape, step)
        monkeypatch.setattr(api_agent, "post_json", session.post_json)
        monkeypatch.setattr("os.fsync", lambda _, session=session: session.step())
        try:
            session.run()
            break
        except KilledError:
            assert session.run()["answer"] == "done"
        assert len(session.executed) <= len(all_calls) + 1
        for call, result in zip(all_calls, session.tool_results, strict=True):
            is_sent = call.startswith("send")
            assert result == call or (is_sent and "outcome is unknown" in result)
            assert not is_sent or session.executed.count(call) <= 1
    assert (step, session.executed) == (28, all_calls)


def test_truncated_model_reply_runs_no_tools(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    session = CrashingSession(tmp_path / "log", "anthropic", -1)
    truncation = {"stop_reason": "max_tokens"}
    monkeypatch.setattr(api_agent, "post_json", lambda *args: session.post_json(*args) | truncation)
    assert "truncated" in session.run()["error"]
    assert not session.executed
