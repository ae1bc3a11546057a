"""Define and approve MCP servers as a repository and a machine's owner do."""

from __future__ import annotations

import json
import shutil
import sys
from pathlib import Path

from tests.support.agents import docs_server
from tests.support.peer_cli import PeerCli
from tests.support.tasks.checks import write_config

TOKEN = "correct-horse-battery"
REPOSITORY_SERVER = {"command": "python3", "args": ["-B", "docs_server.py"]}
OWNER_SERVER = {"command": sys.executable, "args": [docs_server.__file__], "env": {"TOKEN": TOKEN}}


def commit_servers(repository: Path, tools: list[str], **servers: object) -> None:
    """Commit the test server's script, a `.mcp.json` with `servers`, and a request for `tools`."""
    repository.mkdir(exist_ok=True)
    shutil.copy(docs_server.__file__, repository)
    (repository / ".mcp.json").write_text(json.dumps({"mcpServers": servers}))
    write_config(repository, tools=tools)


def define_owner_servers(home: Path | str, **servers: object) -> None:
    """Replace the servers in a user's Claude Code settings."""
    path = Path(home, ".claude.json")
    settings = json.loads(path.read_text()) if path.exists() else {}
    path.write_text(json.dumps(settings | {"mcpServers": servers}))


def approve_servers(cli: PeerCli, *options: str) -> None:
    """Approve all pending requests, with further options of `peer approve`."""
    for request in cli("approve", "--json").json:
        if request["kind"] in ("hosts", "server"):
            cli("approve", request["id"], *options)
