"""Show a night of coding in `peer demo`."""

from __future__ import annotations

import os
import re

from peer.extensions.code.demo.project import ENGINE_FILE, write_project
from peer.interfaces.demo.hooks import DemoHooks
from peer.interfaces.demo.scenes import Demo, require_output
from peer.platform.programs import find_program, get_console_python
from peer.platform.shell import join_command
from soma_protocol.errors import SomaError


class CodeDemoHooks(DemoHooks):
    """A scripted agent works through a plan, and the user merges its results."""

    def prepare(self) -> dict[str, str]:
        """Require git, and select the scripted engine."""
        if find_program("git") is None:
            raise SomaError("the demo merges code, which needs git; install git and run it again")
        return {"PEER_WORK_AWAKE": "no", "PEER_WORK_NORMAL": "scripted", "PEER_WORK_SANDBOX": "off"}

    def play(self, demo: Demo) -> dict[str, object]:
        """Play the night, and return the IDs of the `merged` tasks."""
        demo.narrator.tell(
            "Act 2: a night of coding\n\nA script plays the coding agent, and so runs without "
            "the sandbox. Its first attempt fails the project's tests, and is sent back."
        )
        python = os.path.realpath(get_console_python())
        write_project(demo.shop.directory / "site", python)
        identity = "[user]\nname = owner\nemail = owner@example.org\n"
        (demo.shop.directory / ".gitconfig").write_text(identity, encoding="utf-8")
        for arguments in (["init", "-b", "main"], ["add", "."], ["commit", "-m", "Start"]):
            demo.shop.run("git", "-C", "site", *arguments)
        engine = join_command([python, ENGINE_FILE])
        demo.shop.run("peer", "config", "set", "engines.scripted", engine)
        done = demo.type_command(
            demo.shop, "do", "--repo", "site", "--plan", "site/plan.toml", "--wait"
        )
        shown = demo.type_command(
            demo.shop, "task", "show", done.split()[0], excerpt=r" *attempt .*"
        )
        require_output(shown, "check failed", "landed")
        demo.narrator.tell("In the morning, you merge the results.")
        require_output(demo.type_command(demo.shop, "task", "merge"), "merged 2 tasks")
        return {
            "merged": re.findall(r"Peer-Task: (\w+)", demo.shop.run("git", "-C", "site", "log"))
        }
