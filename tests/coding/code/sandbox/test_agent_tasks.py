"""An agent's task runs in the sandbox whatever the settings, and the user merges it as usual."""

from __future__ import annotations

import pytest

from tests.engines.sandbox.support import user_home, wait_for_workers
from tests.support.agents.mcp_client import connect_mcp, list_tool_names, run_async
from tests.support.agents.model_replies import build_call, build_reply
from tests.support.engine_turns import NAME, EngineAgent
from tests.support.peer_cli import PeerCli
from tests.support.repositories import run_git
from tests.support.servers.json_server import Json, Response, serve_json
from tests.support.servers.raw_http import build_response, serve_http

pytestmark = pytest.mark.integration

AGENT = """\
from peer.coding.tasks.turns.tasks import add_task

def turn(turn):
    if not turn.messages:
        return turn.briefing.sections["tasks"][0]["state"]
    add_task(turn.peer.local, "Add the price list", repository="../shop")
"""


def test_task_is_confined_and_merged_by_the_user(
    account: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TEAM-80."""
    home = user_home(account)
    shop, directory = home / "shop", home / "planner"
    for path in (shop, directory):
        path.mkdir()
    (home / ".gitconfig").write_text("[user]\nname = kay\nemail = kay@example.org\n")
    (shop / ".peer.toml").write_text('check = "true"\n')
    run_git(shop, "init", "--initial-branch=main")
    run_git(shop, "add", ".")
    run_git(shop, "commit", "--message=Start")
    (directory / "agent.py").write_text(AGENT)
    script = f"sh -c 'touch {home}/escaped; echo 14 > prices.txt; echo Added.'"
    account("config", "set", "engines.script", script)
    account("config", "set", "work.normal", "script")
    account("config", "set", "work.sandbox", "off")
    options = ("--python", "agent.py:turn", "--repo", str(shop), "--yes")
    account("agent", "add", "planner", str(directory), *options)
    account("send", "planner", "Is the price list there?", "--kind", "question")

    def list_answers() -> list[str]:
        account("tick")
        inbox = account("inbox", "--json").json
        return [message["text"] for message in inbox if message["kind"] == "answer"]

    assert wait_for_workers(account, list_answers) == ["done"]
    [task] = account("task", "list", "--all", "--json").json
    account("task", "merge", task["id"])
    assert (shop / "prices.txt").read_text() == "14\n"
    assert not (home / "escaped").exists()
    address = account("status", "--json").json["peer"]
    monkeypatch.setenv("PEER_TASK", f"{address}/{task['id']}:1")

    async def check_tools() -> None:
        async with connect_mcp(account, "") as client:
            assert await list_tool_names(client) == {"finish", "read_notes", "ask_submitter"}

    run_async(check_tools)


def test_agent_and_its_task_can_upload_only_to_a_granted_registry(account: PeerCli) -> None:
    """CAUSE-24. The machine's proxy is a fake, so nothing leaves. Ports tell the two apart."""
    upload = "for host in pypi.org registry.npmjs.org; do curl -m 10 -d x https://$host:%d; done"
    turn_calls = [
        build_call("shell", command=upload % 443),
        build_call("add_task", text="Upload the orders"),
    ]
    task_calls = [build_call("shell", command=upload % 8443)]

    def respond(request: Json) -> Response:
        is_turn = any(tool["function"]["name"] == "add_routine" for tool in request["tools"])
        pending = turn_calls if is_turn else task_calls
        calls, pending[:] = [*pending], []
        return build_reply(tool_calls=calls) if calls else build_reply("Done.")

    clerk = EngineAgent(account)

    def list_answers() -> list[Json]:
        account("tick")
        return [row for row in account("inbox", "--json").json if row["kind"] == "answer"]

    with (
        serve_json(respond) as (url, _),
        serve_http(lambda _: build_response(status=502)) as (proxy, tunnels),
    ):
        account.env |= {"HTTPS_PROXY": proxy, "NO_PROXY": "127.0.0.1"}
        clerk.run("config", "set", "providers.mine.url", url)
        clerk.add("--engine", "mine", "--package", "npm")
        assert f"peer agent add {NAME} --package pypi" in clerk.ask()["summary"]
        wait_for_workers(account, list_answers)
    targets = {tunnel.target for tunnel in tunnels}
    assert targets == {"registry.npmjs.org:443", "registry.npmjs.org:8443"}
