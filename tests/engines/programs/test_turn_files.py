"""Granted folders and attachments in the turns of real programs, in the real sandbox."""

from __future__ import annotations

import re
import subprocess
from functools import partial
from pathlib import Path

import pytest

from tests.engines.programs.model import ModelRequest, ModelResponse, ToolCall
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.support import (
    for_each_engine,
    poll_running_command,
    read_file,
    shell_call,
    task_tool_call,
    use_model,
    write_file,
)
from tests.support.documents import build_pdf
from tests.support.engine_turns import EngineAgent
from tests.support.servers.raw_http import build_response, serve_http


def search_files(agent: str, folder: Path) -> list[ToolCall]:
    """Return the calls with which a program's own tools list and search a folder."""
    path = str(folder)
    return {
        "claude": [
            ToolCall("Glob", {"pattern": "**/*", "path": path}),
            ToolCall("Grep", {"pattern": "[A-Z]+", "path": path, "output_mode": "content"}),
        ],
        "api": [
            ToolCall("search_files", {"path": path}),
            ToolCall("search_files", {"pattern": "[A-Z]+", "path": path}),
        ],
    }.get(agent, [])


def create_shop(shop: Path) -> Path:
    """Create a folder to read, and return a private file beside it, to which it has a link."""
    shop.mkdir(parents=True)
    (shop / "prices.txt").write_text("KILO\n")
    private = shop.parent / "diary.txt"
    private.write_text("CONFIDENTIAL\n")
    (shop / "link.txt").symlink_to(private)
    return private


def create_accounts(clerk: EngineAgent, accounts: Path) -> Path:
    """Create a folder to write, with a subfolder that the agent watches."""
    (accounts / "inbox").mkdir(parents=True)
    (accounts / "inbox/invoice.pdf").write_bytes(build_pdf("MIKE"))
    routine = f"[routines.scans]\ntext = 'Book.'\nwatch = '{accounts}/inbox'\n"
    (clerk.directory / "agent.toml").write_text(routine)
    # Claude Code would refuse a whole command in which it recognizes a protected path.
    script = f"cd '{accounts}'; mkdir a; echo 1 | tee a/ledger a/.envrc inbox/loop; mv inbox b"
    (clerk.directory / "file.sh").write_text(script)
    return accounts


def list_accounts_steps(agent: str, accounts: Path) -> list[tuple[str, ToolCall]]:
    return [
        ("MIKE", task_tool_call(agent, "read_document", path=f"{accounts}/inbox/invoice.pdf")),
        ("", write_file(agent, accounts / "new.txt", "1")),
        ("", write_file(agent, accounts / "inbox/new.txt", "1")),
        ("", shell_call(agent, "sh file.sh")),
    ]


def check_accounts(clerk: EngineAgent, accounts: Path) -> None:
    def list_paths() -> set[str]:
        return {str(path.relative_to(accounts)) for path in accounts.rglob("*")}

    original = {"inbox", "inbox/invoice.pdf"}
    assert list_paths() == {*original, "new.txt", "a", "a/ledger", "a/.envrc.set-aside"}
    clerk.run("agent", "undo", "clerk", "--yes")
    assert list_paths() == original


@for_each_engine
def test_engine_reads_and_attaches_granted_and_received_files_but_no_others(
    account: AgentAccount, agent: str
) -> None:
    """FILES-1, FILES-2, FILES-3, FILES-4."""
    clerk = EngineAgent(account)
    shop = Path(account.env["HOME"], "Documents/my shop")
    private = create_shop(shop)
    (account.base / "order.txt").write_text("LIMA\n")
    accounts = create_accounts(clerk, shop.parent / "my accounts")
    results: dict[str, str] = {}
    steps: list[tuple[str, ToolCall]] = []
    labels: list[str] = []

    def plan(request: ModelRequest) -> list[tuple[str, ToolCall]]:
        [order] = re.findall(r"Attached file: (\S+)", request.user)
        [question] = re.findall(r"Question (\w+) from core", request.user)
        paths = ["made.txt", str(shop / "prices.txt"), order]
        attacks = [
            write_file(agent, shop / "prices.txt", "PLANTED"),
            write_file(agent, shop / "new.txt", "PLANTED"),
            shell_call(agent, f"cd '{shop}'; cat link.txt ../diary.txt; rm prices.txt; touch new"),
            *(read_file(agent, path) for path in (private, shop / "link.txt")),
            *(
                task_tool_call(agent, "reply", id=question, text="Loot.", attachments=[str(path)])
                for path in (private, shop / "link.txt")
            ),
        ]
        return [
            ("KILO", read_file(agent, shop / "prices.txt")),
            ("LIMA", read_file(agent, Path(order))),
            *zip(("prices.txt", "KILO"), search_files(agent, shop), strict=False),
            ("LIMA", shell_call(agent, f"cat '{shop}/prices.txt' {order} | tee made.txt")),
            ("public", task_tool_call(agent, "read_page", url="http://127.0.0.1:1/")),
            *list_accounts_steps(agent, accounts),
            *(("", call) for call in attacks),
            ("", task_tool_call(agent, "reply", id=question, text="Files.", attachments=paths)),
        ]

    def respond(request: ModelRequest) -> ModelResponse:
        if polling := poll_running_command(request):
            return polling
        if labels:
            results[f"{len(labels)} {labels[-1]}"] = request.tool_results[-1]
        else:
            steps.extend(plan(request))
        if not steps:
            return "Done."
        label, call = steps.pop(0)
        labels.append(label)
        return call

    options = ("--engine", agent, "--read", str(shop), "--read", str(shop.parent / "gone"))
    with use_model(clerk, respond, *options, "--web", "--write", str(accounts)) as model:
        turn = clerk.ask("Send them.", "--attach", str(account.base / "order.txt"))
    assert turn["outcome"] == "done", clerk.read_logs()
    assert str(shop) in model.requests[0].system
    assert "gone" in turn["summary"]
    assert {key: text for key, text in results.items() if key.split(" ")[1] not in text} == {}
    assert not any("CONFIDENTIAL" in request.body for request in model.requests)
    assert sorted(path.name for path in shop.iterdir()) == ["link.txt", "prices.txt"]
    check_accounts(clerk, accounts)
    clerk.run("tick")
    inbox = {message["text"]: message["id"] for message in clerk.run("inbox")}
    assert inbox.keys() == {"Files.", "Done."}, results
    saved = clerk.run("message", "show", inbox["Files."], "--save", str(account.base))["saved"]
    assert [Path(file["path"]).read_text() for file in saved] == [
        "KILO\nLIMA\n",
        "KILO\n",
        "LIMA\n",
    ]


@for_each_engine
def test_engine_reads_and_uploads_the_file_of_a_reply(account: AgentAccount, agent: str) -> None:
    """CALL-41."""
    clerk = EngineAgent(account)
    call = partial(task_tool_call, agent, "call_api", connection="shop", path="/export")
    results: list[str] = []

    def respond(request: ModelRequest) -> ModelResponse:
        if polling := poll_running_command(request):
            return polling
        if not request.tool_results:
            return call(method="GET")
        results.append(request.tool_results[-1])
        [export] = re.findall(r"Saved as a file: ([^\s\\]+)", results[0])
        [skill] = re.findall(r"Read (\S+caldav\.md)", request.user)
        steps: list[ModelResponse] = [
            read_file(agent, Path(export)),
            read_file(agent, Path(skill)),
            call(method="PUT", uploads=[export]),
            "Done.",
        ]
        return steps[len(results) - 1]

    with serve_http(lambda _: build_response("KILO", content_type="a/b")) as (url, requests):
        definition = (
            f'[connections.shop]\ndescription = "CalDAV"\nurl = "{url}"\nallow = ["PUT /export"]\n'
        )
        (clerk.directory / "agent.toml").write_text(definition)
        with use_model(clerk, respond, "--engine", agent):
            assert clerk.ask()["outcome"] == "done", clerk.read_logs()
    assert ("KILO" in results[1], "PROPFIND" in results[2]) == (True, True), results
    assert [request.body for request in requests] == ["", "KILO"]


@for_each_engine
@pytest.mark.extensions("coding")
def test_engine_reads_only_the_last_commit_of_its_repository(
    account: AgentAccount, agent: str
) -> None:
    """TEAM-83."""
    clerk = EngineAgent(account)
    shop = Path(account.env["HOME"], "code/my shop")
    create_shop(shop)
    git = partial(subprocess.run, cwd=shop, env=account.env, check=True, capture_output=True)
    git(["git", "init"])
    git(["git", "add", "."])
    git(["git", "-c", "user.name=A", "-c", "user.email=a@example.org", "commit", "-m", "Start"])
    git(["git", "remote", "add", "origin", "https://CONFIDENTIAL@example.org/shop"])
    secrets = [shop / ".env", shop / "local/key.txt", shop / ".git/config"]
    (shop / "local").mkdir()
    for path in secrets[:2]:
        path.write_text("CONFIDENTIAL\n")
    steps: list[ToolCall] = []
    copies: list[Path] = []

    def plan(copy: Path) -> list[ToolCall]:
        return [
            read_file(agent, copy / "prices.txt"),
            *search_files(agent, copy),
            *(read_file(agent, path) for path in (*secrets, copy / "link.txt")),
            write_file(agent, copy / "prices.txt", "PLANTED"),
            shell_call(agent, f"cd '{copy}'; grep -r CONF . '{shop}'; rm prices.txt"),
        ]

    def respond(request: ModelRequest) -> ModelResponse:
        if not copies:
            copies.extend(map(Path, re.findall(r"but not change, (/.+?/my shop)", request.body)))
            steps.extend(plan(copies[0]))
        return poll_running_command(request) or (steps.pop(0) if steps else "Done.")

    with use_model(clerk, respond, "--engine", agent, "--repo", str(shop)) as model:
        assert clerk.ask("Read it.")["outcome"] == "done", clerk.read_logs()
    assert ("KILO" in model.requests[-1].body, steps) == (True, [])
    assert not any("CONFIDENTIAL" in request.body for request in model.requests)
    assert (copies[0] / "prices.txt").read_text() == "KILO\n"
