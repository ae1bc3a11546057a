"""A sandboxed agent uses a real browser through Playwright's MCP server."""

from __future__ import annotations

import json
import re

import pytest

from tests.support.agents.model_replies import build_call, build_reply
from tests.support.browser import BROWSER
from tests.support.engine_turns import TIMEOUT_S, EngineAgent
from tests.support.peer_cli import ROOT, PeerCli
from tests.support.polling import wait_until
from tests.support.processes import find_processes
from tests.support.servers.json_server import Json, Response, serve_json
from tests.support.servers.raw_http import Request, build_response, serve_http

PACKAGES = ROOT / "build/browser-server/node_modules"
pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.skipif(
        not (BROWSER and PACKAGES.is_dir()), reason="needs Chromium and `make browser-server`"
    ),
]

FORM = '<form method="post" action="/book"><input id="guest" name="guest"><button>Book</button>'
# These are the options in docs/guides/connections.md.
OPTIONS = ["--headless", "--isolated", "--idle-timeout=0", "--no-sandbox"]


def serve_form(request: Request) -> bytes:
    page = "<h1>Booking confirmed</h1>" if request.target == "/book" else FORM
    return build_response(f"<!doctype html>{page}", content_type="text/html")


def define_browser(url: str) -> str:
    command = ["node", str(PACKAGES / "@playwright/mcp/cli.js"), *OPTIONS]
    return (
        f"[connections.browser]\nmcp = {json.dumps([*command, f'--executable-path={BROWSER}'])}\n"
        f'env.NODE_PATH = "{PACKAGES}"\nhosts = ["{url.removeprefix("http://")}"]\n'
        'env.no_proxy = "*"\nallow = ["browser_navigate", "browser_snapshot", "browser_type"]\n'
    )


def act_as_model(url: str, request: Json) -> Response:
    """Fill in the form and click. In the continuation, quote the heading of the page."""
    results = [message["content"] for message in request["messages"] if message["role"] == "tool"]
    steps = [
        build_call("browser__browser_navigate", url=url),
        build_call("browser__browser_type", target="#guest", text="Room 7"),
        build_call("browser__browser_click", target="button"),
    ]
    if "The call that you waited for" in json.dumps(request["messages"]):
        steps = [build_call("browser__browser_snapshot")]
    if len(results) < len(steps):
        return build_reply(tool_calls=[steps[len(results)] | {"id": f"c{len(results)}"}])
    return build_reply("".join(re.findall('heading "(.*?)"', results[-1])) or "I am waiting.")


def test_approved_click_submits_the_filled_form_once(account: PeerCli) -> None:
    """SERVER-6."""
    clerk = EngineAgent(account)
    with (
        serve_http(serve_form) as (url, requests),
        serve_json(lambda request: act_as_model(url, request)) as (model_url, _),
    ):
        (clerk.directory / "agent.toml").write_text(define_browser(url))
        clerk.run("config", "set", "providers.mine.url", model_url)
        clerk.add("--engine", "mine")
        clerk.run("send", "clerk", "Book room 7.", "--kind", "question")

        def has_ended_turns(count: int) -> bool:
            clerk.run("tick")
            return [turn["outcome"] for turn in clerk.list_turns()] == ["done"] * count

        wait_until(lambda: has_ended_turns(1), clerk.read_logs, timeout_s=TIMEOUT_S)
        [approval] = clerk.run("approve")
        assert not approval["notes"]
        assert "/book" not in [request.target for request in requests], clerk.read_logs()
        clerk.run("approve", approval["id"])
        wait_until(lambda: has_ended_turns(2), clerk.read_logs, timeout_s=TIMEOUT_S)
        bodies = [request.body for request in requests if request.target == "/book"]
    assert bodies == ["guest=Room+7"], clerk.read_logs()
    assert clerk.read_inbox()["answer"] == "Booking confirmed"
    wait_until(lambda: not find_processes(account.get_peer_dir("clerk")))
