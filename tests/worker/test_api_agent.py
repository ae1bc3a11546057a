"""The agent `api`: models paid by the token, over a server that speaks as theirs do."""

from __future__ import annotations

import asyncio
import json
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from peer.core.settings import ApiSettings
from peer.core.settings_editor import update_settings
from peer.worker import api_agent
from tests.cli.test_run import eventually
from tests.support.peer_cli import PeerCli, make_network

Json = dict[str, Any]
Mind = Callable[[Json], tuple[int, Json]]


@contextmanager
def model(mind: Mind) -> Iterator[tuple[str, list[Json]]]:
    """Its address, and what it was asked."""
    asked: list[Json] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            asked.append(body | {"path": self.path, "headers": dict(self.headers)})
            status, said = mind(body)
            data = json.dumps(said).encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(data)))
            self.end_headers()
            self.wfile.write(data)

        def log_message(self, format: str, *args: object) -> None:
            """Nobody reads it."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}", asked
        server.shutdown()


def anthropic(body: Json) -> tuple[int, Json]:
    """It hands in a result with its tool, then ends."""
    used = {"input_tokens": 1_000, "output_tokens": 100}
    last = body["messages"][-1]["content"]
    if isinstance(last, str):
        call = {"type": "tool_use", "id": "c1", "name": "finish", "input": {"text": "42"}}
        return 200, {"content": [{"type": "text", "text": "I see"}, call], "usage": used}
    assert "Handed in" in last[0]["content"], last
    return 200, {"content": [{"type": "text", "text": "done"}], "usage": used}


def openai(body: Json) -> tuple[int, Json]:
    used = {"prompt_tokens": 1_000, "completion_tokens": 100}
    last = body["messages"][-1]
    function = {"name": "finish", "arguments": '{"text": "43"}'}
    message: Json = {"role": "assistant", "content": "done"}
    if last["role"] == "user":
        message |= {"tool_calls": [{"id": "c1", "type": "function", "function": function}]}
    return 200, {"choices": [{"message": message}], "usage": used}


@pytest.fixture
def typist(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def configure(typist: PeerCli, url: str, **more: str) -> None:
    """Let core pay for a model there."""
    values = {"paid": "yes", "url": url, "key": "MY_KEY", **more}
    said = {f"api.{name}": value for name, value in values.items()} | {"work.normal": "api"}
    update_settings(str(typist.get_peer_dir("core")), said)


@pytest.mark.parametrize(
    ("shape", "mind", "says"),
    [
        ("anthropic", anthropic, "42"),
        ("openai", openai, "43"),
    ],
)
def test_a_model_does_a_task_with_its_tools_and_is_paid(
    typist: PeerCli, shape: str, mind: Mind, says: str
) -> None:
    with model(mind) as (url, asked):
        configure(typist, url, shape=shape)
        env = {"MY_KEY": "secret"}
        words = ("do", "--as", "core", "--wait", "--model", "tiny", "what is it?", "--json")
        done = typist(*words, env=env).json
        assert asked[0]["model"] == "tiny"
        assert (done["result"], done["tokens"], done["cost"]) == (says, 2_200, 0.009)
        assert "secret" in str(asked[0]["headers"])
        assert "add_task" in str(asked[0]["tools"])


def test_nothing_is_paid_before_a_person_says_so(typist: PeerCli) -> None:
    said = typist("do", "--as", "core", "--engine", "api", "what is it?", code=6).stderr
    assert "`peer config set api.paid yes" in said


def test_a_limit_lets_it_rest(typist: PeerCli) -> None:
    with model(lambda body: (429, {"error": "rate limit"})) as (url, _):
        configure(typist, url)
        typist("do", "--as", "core", "what is it?")
        eventually(lambda: "rests until" in typist("engines", "--as", "core").stdout)
        typist(
            "task", "stop", typist("tasks", "--as", "core", "--json").json[0]["id"], "--as", "core"
        )


class KilledError(BaseException):
    """The process is gone."""


class Night:
    """A model that wants three tools twice, with the same ids; it dies at the `step`th step."""

    TOOLS = ("recall", "send_message", "add_task")

    def __init__(self, log: Path, shape: str, step: int) -> None:
        self.log = log
        self.shape = shape
        self.steps = step
        self.ran: list[str] = []
        self.told: list[str] = []

    def step(self) -> None:
        self.steps -= 1
        if self.steps == 0:
            with self.log.open("ab") as file:
                file.write(b'{"done": "recall", "sa')
            raise KilledError

    def called(self, url: str, body: Json, *more: object) -> Json:
        """As strict as the real ones: each call is answered once."""
        messages = body["messages"]
        lists = [one["content"] for one in messages if isinstance(one["content"], list)]
        parts = [*messages, *(part for one in lists for part in one)]
        self.told = [one["content"] for one in parts if {"tool_call_id", "tool_use_id"} & {*one}]
        turn = min(sum(one["role"] == "assistant" for one in messages), 2)
        assert len(self.told) == 3 * turn
        self.step()
        wanted = self.TOOLS * (turn < 2)
        given = {"turn": turn}
        uses = [{"type": "tool_use", "id": one, "name": one, "input": given} for one in wanted]
        calls = [
            {"id": one, "function": {"name": one, "arguments": json.dumps(given)}} for one in wanted
        ]
        message = {"role": "assistant", "content": "done", "tool_calls": calls}
        content = [{"type": "text", "text": "done"}, *uses]
        return {"content": content, "choices": [{"message": message}]}

    async def call_tool(self, name: str, given: Json) -> Any:
        self.ran.append(f"{name} {given['turn']}")
        self.step()
        return SimpleNamespace(content=[SimpleNamespace(text=self.ran[-1])])

    def run(self) -> Json:
        tools = [SimpleNamespace(name=one, description="", input_schema={}) for one in self.TOOLS]
        job = {"log": str(self.log), "model": "", "micros": 0, "session": "api-0"}
        return asyncio.run(
            api_agent.ApiAgent(job, ApiSettings(shape=self.shape), self, tools).run("go")
        )


@pytest.mark.parametrize("shape", ["anthropic", "openai"])
def test_killed_after_any_write_call_or_reply_it_goes_on_and_sends_nothing_twice(
    tmp_path: Path, shape: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    every = [f"{name} {turn}" for turn in (0, 1) for name in Night.TOOLS]
    for step in count(1):
        night = Night(tmp_path / str(step), shape, step)
        monkeypatch.setattr(api_agent, "called", night.called)
        monkeypatch.setattr("os.fsync", lambda _, night=night: night.step())
        try:
            night.run()
            break
        except KilledError:
            assert night.run()["answer"] == "done"
        assert len(night.ran) <= len(every) + 1
        for call, told in zip(every, night.told, strict=True):
            is_sent = call.startswith("send")
            assert told == call or (is_sent and "nobody knows whether" in told)
            assert not is_sent or night.ran.count(call) <= 1
    assert (step, night.ran) == (28, every)


def test_of_a_reply_that_was_cut_off_no_tool_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    night = Night(tmp_path / "log", "anthropic", -1)
    cut = {"stop_reason": "max_tokens"}
    monkeypatch.setattr(api_agent, "called", lambda *asked: night.called(*asked) | cut)
    assert "cut off" in night.run()["fault"]
    assert not night.ran
