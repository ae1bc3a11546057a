"""Real programs in the real sandbox hold a job, with a real mailbox and a real HTTP API."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.engines.programs.model import ModelRequest, ModelResponse
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.support import (
    poll_running_command,
    shell_call,
    task_tool_call,
    use_model,
)
from tests.support.engine_turns import NAME, TIMEOUT_S, EngineAgent
from tests.support.forge.fake import BOT
from tests.support.forge.gitea import GiteaServer, run_gitea
from tests.support.mail_servers import PASSWORD, MailServers
from tests.support.polling import wait_until

pytestmark = pytest.mark.extensions("coding")  # The helper that runs Gitea needs it.

COMPLAINT = "The lid of kettle 1042 is cracked."
TRACKER = """
[connections.tracker]
url = "{url}/api/v1/repos/{name}"
headers = {{ Authorization = "token ${{GITEA_TOKEN}}" }}
"""


@pytest.fixture(scope="module")
def gitea(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GiteaServer]:
    with run_gitea(tmp_path_factory.mktemp("gitea")) as server:
        yield server


class Office:
    """The model of both agents. It takes every value from its request."""

    def __init__(self, clerk: str, courier: str) -> None:
        self._clerk = clerk
        self._courier = courier

    def __call__(self, request: ModelRequest) -> ModelResponse:
        if call := poll_running_command(request):
            return call
        results = [text for text in request.tool_results if "Process running" not in text]
        if "You are courier" in request.system + request.user:
            return self._pass_on_file(request, results)
        if "from courier (a teammate)" in request.user:
            return "The issue is filed, and courier has sent you the report."
        if address := re.search(r'"html_url":"([^"]*/issues/\d+)"', request.user):
            return self._write_report(address[1], results)
        return self._file_issue(results)

    def _file_issue(self, results: list[str]) -> ModelResponse:
        agent = self._clerk
        if not results:
            return task_tool_call(agent, "mail__search", query="kettle")
        if len(results) == 1:
            [mail_id] = re.findall(r'id\\*": ?\\*"(\w+)', results[0])
            return task_tool_call(agent, "mail__read", id=mail_id)
        if len(results) == 2:
            title = re.findall(r"The lid[^.]*\.", results[1])[0]
            call = {"connection": "tracker", "method": "POST", "path": "/issues"}
            return task_tool_call(agent, "call_api", data=json.dumps({"title": title}), **call)
        return "The issue waits for your approval."

    def _write_report(self, address: str, results: list[str]) -> ModelResponse:
        if not results:
            return shell_call(self._clerk, f"echo {address} > report.txt")
        if len(results) == 1:
            message = {"to": "courier", "text": "Give this to core.", "attachments": ["report.txt"]}
            return task_tool_call(self._clerk, "send_message", **message)
        return "NO_REPLY"

    def _pass_on_file(self, request: ModelRequest, results: list[str]) -> ModelResponse:
        if results:
            return "Delivered."
        paths = re.findall(r"Attached file: (\S+)", request.user)
        message = {"to": "core", "text": "The report.", "kind": "note", "attachments": paths}
        return task_tool_call(self._courier, "send_message", **message)


@pytest.mark.parametrize(
    ("engine", "teammate"), [("claude", "codex"), ("codex", "api"), ("api", "claude")]
)
def test_agent_reads_a_mail_files_an_issue_after_approval_and_passes_on_a_file(
    account: AgentAccount, gitea: GiteaServer, engine: str, teammate: str
) -> None:
    """CALL-1, CALL-2."""
    clerk = EngineAgent(account)
    project = gitea.create_project(is_private=True)
    secrets = {"GITEA_TOKEN": gitea.tokens[BOT], "MAIL_PASSWORD": PASSWORD}

    def wait_for(*arguments: str, text: str) -> Any:
        def find_rows() -> list[Any]:
            clerk.run("tick")
            return [
                row
                for row in clerk.run(*arguments)
                if text in str([row["text"], row.get("fields")])
            ]

        return wait_until(find_rows, clerk.read_logs, timeout_s=TIMEOUT_S, interval_s=2)[0]

    with MailServers(account.base, tls=False) as mailbox:
        mailbox.deliver(COMPLAINT)
        (clerk.directory / "agent.toml").write_text(
            f'[connections.mail]\naddress = "{mailbox.address}"\nimap = "{mailbox.imap_url}"\n'
            'password = "${MAIL_PASSWORD}"\n'
            + TRACKER.format(url=gitea.url, name=project.location.full_name)
        )
        with use_model(clerk, Office(engine, teammate), "--engine", engine) as model:
            for key, value in secrets.items():
                (account.base / "secret").write_text(value)
                clerk.run("agent", "secret", NAME, key, "--file", str(account.base / "secret"))
            directory = str(account.base / "agents/courier")
            clerk.run("agent", "add", "courier", directory, "--engine", teammate, "--yes")
            clerk.run("send", NAME, "File an issue for the newest mail.", "--kind", "question")
            request = wait_for("approve", text=COMPLAINT)
            assert project.call("GET", "/issues") == []
            clerk.run("approve", request["id"])
            report = wait_for("inbox", text="The report.")
            wait_for("inbox", text="The issue is filed")
    [issue] = project.call("GET", "/issues")
    assert (issue["title"], issue["user"]["login"], report["from"]) == (COMPLAINT, BOT, "courier")
    clerk.run("message", "show", report["id"], "--save", str(account.base))
    assert Path(account.base, "report.txt").read_text() == f"{issue['html_url']}\n"
    seen = "".join([clerk.read_logs(), *(request.body for request in model.requests)])
    assert not [value for value in secrets.values() if value in seen]
