"""A fresh account with a network, in which real agents take their turns.

Nothing of whoever runs the tests is used: home, settings and scheduler are its own, and no request
leaves this machine, except for package downloads.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from peer.core.programs import require_program
from tests.agents.model import FakeModel, ModelScript, serve_model
from tests.support.peer_cli import PeerCli, make_network
from tests.support.scheduler_tools import FakeSchedulerTools

# What a person tells each program to run one prompt; `{model}` is its address.
COMMANDS = {
    "claude": ("claude", "-p"),
    "codex": (
        "codex",
        "exec",
        "--skip-git-repo-check",
        "--sandbox",
        "workspace-write",
        "--profile",
        "model",
        "--dangerously-bypass-hook-trust",
    ),
}
# Agents begin without the tools of a server that is slow to start: Codex waits a second, Claude
# Code a few. This machine may be busy.
CODEX = """
model = "scripted"
model_provider = "local"
mcp_optional_startup_grace_ms = 0
analytics.enabled = false
[model_providers.local]
name = "local"
base_url = "{url}/v1"
wire_api = "responses"
"""


class AgentAccount(PeerCli):
    """Types commands, and gives prompts to agents."""

    @classmethod
    def create(cls, base: Path, programs: Path) -> AgentAccount:
        """With the network of `settled`, and `programs` and `peer` in its PATH."""
        make_network(base)
        its = FakeSchedulerTools(base / "tools").environment
        path = [its["PATH"], str(Path(sys.executable).parent), str(programs)]
        path.append(os.path.dirname(require_program("node")))
        (base / "work").mkdir()
        Path(its["HOME"]).mkdir()
        profile = f"PATH={':'.join(path)}:$PATH\n"  # as installers leave it
        (Path(its["HOME"]) / ".profile").write_text(profile)
        nowhere = "http://127.0.0.1:1"
        return cls(
            base,
            its
            | {
                "PATH": ":".join([*path, "/usr/local/bin", "/usr/bin", "/bin"]),
                "HTTPS_PROXY": nowhere,
                "HTTP_PROXY": nowhere,
                "NO_PROXY": "127.0.0.1",
                "DISABLE_AUTOUPDATER": "1",
                "ANTHROPIC_API_KEY": "any",
                "MCP_CONNECT_TIMEOUT_MS": "60000",
                "PEER_WORK_SANDBOX": "",
            },
        )

    @contextmanager
    def use_model(self, script: ModelScript) -> Iterator[FakeModel]:
        """Until the block ends, every agent that a worker of this account runs has this mind."""
        settings = Path(self.env["HOME"]) / ".codex/config.toml"
        settings.parent.mkdir(exist_ok=True)
        before = settings.read_text() if settings.exists() else ""
        with serve_model(script) as model:
            settings.write_text(CODEX.format(url=model.url) + before)
            self.env["ANTHROPIC_BASE_URL"] = model.url
            yield model
        settings.write_text(before)

    def run_turn(self, agent: str, prompt: str, script: ModelScript, *arguments: str) -> FakeModel:
        """A whole run of a program for one prompt; returns what its model was asked."""
        with serve_model(script) as model:
            settings = Path(self.env["HOME"]) / ".codex/model.config.toml"
            settings.parent.mkdir(exist_ok=True)
            settings.write_text(CODEX.format(url=model.url))
            done = subprocess.run(
                [*COMMANDS[agent], *arguments, prompt],
                cwd=self.base / "work",
                stdin=subprocess.DEVNULL,
                env=self.environment | {"ANTHROPIC_BASE_URL": model.url},
                capture_output=True,
                text=True,
                timeout=300,
            )
        assert done.returncode == 0, done.stdout + done.stderr
        return model
