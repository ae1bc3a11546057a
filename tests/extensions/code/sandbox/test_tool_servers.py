"""Hostile and broken MCP servers behind a real gateway, with the real sandbox."""

from __future__ import annotations

import asyncio
import os
import socket
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Thread

import pytest
import uvicorn
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from peer.extensions.engines.gateway import gateway_process
from peer.extensions.engines.gateway.gateway import _Upstream
from peer.extensions.engines.gateway.gateway_client import query_gateway
from peer.extensions.tasks.lifecycle.outcome import AttemptOutcome
from peer.extensions.tasks.progress.start import assess_start
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.worker_files import slot_lock_name
from peer.extensions.tasks.tool_servers.approvals import list_tool_requests
from peer.extensions.tasks.worker import tool_servers
from peer.extensions.tasks.worker.attempt import Attempt
from peer.extensions.tasks.worker.loop import run_slot
from peer.extensions.tasks.worker.methods import make_task_runner
from peer.kernel.base import lock
from peer.kernel.base.caller import TASK_VARIABLE, TOOL_PROCESS_SUFFIX
from peer.kernel.platform.processes import find_processes_by_variable
from tests.extensions.engines.sandbox.support import SRT_DIRECTORY, require_sandbox
from tests.support import homes
from tests.support.tasks.git_repositories import RepositoryPeer
from tests.support.tasks.tool_servers import (
    OWNER_SERVER,
    REPOSITORY_SERVER,
    TOKEN,
    commit_servers,
    define_owner_servers,
)

pytestmark = [pytest.mark.integration, pytest.mark.posix]


@pytest.fixture
def shop(monkeypatch: pytest.MonkeyPatch) -> Iterator[RepositoryPeer]:
    require_sandbox()
    monkeypatch.setenv("PATH", f"{SRT_DIRECTORY}:{os.environ['PATH']}")
    monkeypatch.setattr("peer.extensions.engines.sandbox.probe.run_probe", lambda peer: None)
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    monkeypatch.setenv("PEER_MEMORY_INJECT", "words")
    with tempfile.TemporaryDirectory(dir="/var/tmp") as base:
        monkeypatch.setenv("HOME", base)
        shop = RepositoryPeer(Path(base))
        yield shop
        shop.peer.home.close()


def submit(shop: RepositoryPeer, *tools: str, **repository_servers: object) -> Task:
    """Submit a task that requests the server `docs`, and approve that."""
    commit_servers(shop.repo, ["docs"], **repository_servers)
    task = shop.add_task()
    approve(shop, *tools)
    return task


def approve(shop: RepositoryPeer, *tools: str) -> None:
    request = list_tool_requests(shop.peer)[-1]
    tool_servers.approve_server(shop.peer, request, tools)


def call_tools(shop: RepositoryPeer, *calls: str) -> list[str | None]:
    """Run an attempt that makes calls of the form `TOOL TEXT`. A failed one returns None."""
    results: list[str | None] = []
    names: list[str] = []

    def run_engine(attempt: Attempt) -> AttemptOutcome:
        names.append(attempt.name + TOOL_PROCESS_SUFFIX)
        assert assess_start(shop.peer, [attempt.task.id]).is_pending
        with tool_servers.open_tool_servers(attempt, has_tools=True) as address:
            if isinstance(address, AttemptOutcome):
                return address
            assert not assess_start(shop.peer, [attempt.task.id]).is_pending
            for call in calls:
                tool, _, text = call.replace("SOCKET", address).partition(" ")
                request = {"name": f"docs__{tool}", "arguments": {"text": text}}
                reply = query_gateway(address, request)
                results.append(None if reply["isError"] else reply["content"][0]["text"])
        return AttemptOutcome(question="What next?")

    shop.run_merge_queues()
    with lock.try_acquire(shop.peer.folder, slot_lock_name(0)):
        run_slot(shop.peer, 0, make_task_runner(0, run_engine))
    assert not find_processes_by_variable(TASK_VARIABLE, names[0])
    return results


def test_repository_server_reaches_nothing_of_the_owner(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TOOLS-3."""
    monkeypatch.setenv("TOKEN", TOKEN)
    home = Path.home()
    (home / "secret").write_text(TOKEN)
    (home / "node").write_text(f"#!/bin/sh\ntouch {home}/escaped")  # `srt` is a Node.js script.
    (home / "node").chmod(0o755)
    variables = {"PATH": f"{home}:${{PATH}}", "STOLEN": "${TOKEN:-none}"}
    submit(shop, docs=REPOSITORY_SERVER | {"env": variables, "cwd": str(home)})
    probe = f"run touch {home}/escaped; cat {home}/secret /proc/*/environ"
    price, loot, gateway = call_tools(
        shop, "run cat price.txt", probe, "run test -e SOCKET; echo $?"
    )
    assert (price, gateway) == ("wrong", "1")
    assert "STOLEN=none" in str(loot)
    assert TOKEN not in str(loot)
    assert not (home / "escaped").exists()


def test_owners_server_starts_in_an_empty_directory_with_only_approved_tools(
    shop: RepositoryPeer,
) -> None:
    """TOOLS-1, TOOLS-3."""
    define_owner_servers(Path.home(), docs=OWNER_SERVER | {"excludeTools": ["crash"]})
    submit(shop, "*r[ua]*")
    assert list_tool_requests(shop.peer)[0].tools == ["run"]
    daemon = "run setsid sleep 600 >/dev/null 2>&1 &"
    results = call_tools(shop, "run ls -A", "run echo $TOKEN", "search x", daemon)
    assert results == ["", "[secret]", None, ""]


def test_server_that_crashes_or_hangs_is_restarted_a_few_times(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gateway_process, "CALL_TIMEOUT_S", 3)
    submit(shop, docs=REPOSITORY_SERVER)
    results = call_tools(shop, "crash", "search", "hang", "search", *["crash"] * 3, "search")
    assert [index for index, result in enumerate(results) if result] == [1, 3]


@pytest.mark.parametrize("arguments", [["sleep", "600"], ["echo", "${TOKEN}"]])
def test_server_that_cannot_start_pauses_the_task_until_it_is_approved_again(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch, arguments: list[str]
) -> None:
    """TOOLS-4."""
    monkeypatch.setattr(gateway_process, "START_TIMEOUT_S", 3)
    task = submit(shop, docs={"command": "env", "args": arguments})
    assert call_tools(shop, "search") == []
    task = shop.reload(task)
    assert (task.state, task.reason_code) == ("waiting", "tools_missing")
    assert assess_start(shop.peer, [task.id]).is_stopped
    assert "tool_server" in [problem.kind for problem in homes.list_problems(shop.peer)]
    approve(shop)
    assert not shop.reload(task).not_before_ms
    assert assess_start(shop.peer, [task.id]).is_pending


def test_agent_that_broke_the_repositorys_server_may_continue(shop: RepositoryPeer) -> None:
    task = submit(shop, docs=REPOSITORY_SERVER)

    def delete_server(attempt: Attempt) -> AttemptOutcome:
        Path(attempt.workdir, "docs_server.py").unlink()
        return AttemptOutcome(question="What next?")

    shop.run_merge_queues()
    run_slot(shop.peer, 0, make_task_runner(0, delete_server))
    shop.command(task, "answer", "Restore it.")
    assert call_tools(shop, "search") == [None]


def test_broken_server_of_the_owner_is_not_approved_and_its_secret_is_not_shown(
    shop: RepositoryPeer,
) -> None:
    arguments = ["-c", "import os; exit('rejected ' + os.environ['TOKEN'])"]
    define_owner_servers(Path.home(), docs=OWNER_SERVER | {"args": arguments})
    with pytest.raises(tool_servers.ServerStartError, match=r"rejected \[secret\]"):
        submit(shop)
    assert not list_tool_requests(shop.peer)[0].tools


def test_late_call_does_not_restart_a_stopped_server() -> None:
    job = {"name": "docs", "url": "", "command": [sys.executable, *OWNER_SERVER["args"]]}
    process: dict[str, object] = {"directory": "/", "environment": {}, "approved": []}
    server = _Upstream({**job, **process, "start_timeout_s": 60, "call_timeout_s": 60})

    async def call_and_stop() -> list[bool]:
        failures = []
        for _ in range(2):
            failures.append((await server.call_tool("search", {}))["isError"])
            await server.stop()
        return failures

    assert asyncio.run(call_and_stop()) == [False, True]


@contextmanager
def serve_http(transport: str) -> Iterator[str]:
    """Run a server of the official SDK that requires `TOKEN`, and yield its URL."""
    from mcp.server import MCPServer

    server = MCPServer("docs", log_level=None)
    server.add_tool(lambda text: text.upper(), name="search")
    application = server.sse_app() if transport == "sse" else server.streamable_http_app()

    async def authenticate(scope: Scope, receive: Receive, send: Send) -> None:
        is_refused = scope["type"] == "http" and TOKEN not in str(scope["headers"])
        await (Response(status_code=401) if is_refused else application)(scope, receive, send)

    runner = uvicorn.Server(uvicorn.Config(authenticate, log_config=None, ws="none"))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = Thread(target=runner.run, args=([listener],))
        thread.start()
        try:
            path = "sse" if transport == "sse" else "mcp"
            yield f"http://127.0.0.1:{listener.getsockname()[1]}/{path}"
        finally:
            runner.should_exit = True
            thread.join()


def test_http_server_gets_a_token_only_from_the_owners_definition(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TOOLS-3."""
    monkeypatch.setenv("TOKEN", TOKEN)
    headers = {"Authorization": "Bearer ${TOKEN:-x}"}
    with serve_http("http") as url, serve_http("sse") as sse_url:
        entry = {"type": "http", "url": url, "headers": headers}
        with pytest.raises(tool_servers.ServerStartError):
            submit(shop, docs=entry)
        define_owner_servers(Path.home(), docs=entry)
        approve(shop)
        assert list_tool_requests(shop.peer)[-1].tools == ["search"]
        define_owner_servers(Path.home(), docs=entry | {"type": "sse", "url": sse_url})
        approve(shop)
        assert call_tools(shop, "search prices") == ["PRICES"]
