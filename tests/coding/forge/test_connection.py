"""A real Gitea as the HTTP API of an agent's connection. It shares this package's server."""

from __future__ import annotations

import json
import re
from contextlib import closing
from pathlib import Path

import pytest

from peer import CallError, Turn
from peer.agents.connections.http import HttpTransport
from peer.agents.connections.secrets import save_secret
from peer.agents.connections.transport import Call
from peer.agents.definition.config import Connection
from peer.trust.approvals.decisions import decide, list_pending
from tests.support.forge.fake import BOT
from tests.support.forge.gitea import GiteaServer
from tests.support.turns import OWNER, Team

pytestmark = pytest.mark.integration


def test_agent_files_one_issue_after_approval_and_reads_every_page(
    gitea: GiteaServer, tmp_path: Path
) -> None:
    """CALL-2, KEYS-3."""
    project = gitea.create_project(is_private=True)
    for number in range(3):
        project.open_issue(f"Old {number}")
    connection = Connection(
        name="forge",
        url=f"{gitea.url}/api/v1/repos/{project.location.full_name}",
        headers=(("Authorization", "token ${FORGE_TOKEN}"),),
        allow=("POST /issues/*/comments",),
    )

    def take_turn(turn: Turn) -> str:
        issue = json.loads(turn.call("forge", "POST", "/issues", data={"title": "Café is late"}))
        turn.call("forge", "POST", f"/issues/{issue['number']}/comments", data="body=Seen")
        with pytest.raises(CallError, match="404"):
            turn.call("forge", "GET", "/issues/99")
        return f"Filed #{issue['number']}."

    with closing(Team(tmp_path, clerk=take_turn)) as team:
        team.configure("clerk", connections=(connection,))
        save_secret(team["clerk"], "FORGE_TOKEN", gitea.tokens[BOT])
        team.services["forge"] = transport = HttpTransport(team["clerk"], connection)
        team.api().send("clerk", "File it.", kind="question")
        team.run(2)
        assert project.call("GET", "")["open_issues_count"] == 3
        [request] = list_pending(team[OWNER])
        decide(team[OWNER], request, approve=True)
        team.run(3)
        assert team.read_inbox()[-1] == ("answer", "Filed #4.")

        first = transport.send(Call("forge", "GET", "/issues?limit=3"), "")
        [next_path] = re.findall(r'<([^>]+)>; rel="next"', dict(first.headers)["link"])
        second = transport.send(Call("forge", "GET", next_path), "")
    issues = json.loads(first.text) + json.loads(second.text)
    assert [issue["title"] for issue in issues] == ["Café is late", "Old 2", "Old 1", "Old 0"]
    assert (issues[0]["user"]["login"], issues[0]["comments"]) == (BOT, 1)
