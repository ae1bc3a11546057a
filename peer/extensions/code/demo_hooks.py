"""Show a night of coding in `peer demo`."""

from __future__ import annotations

import json
import os
import re
from pathlib import Path

from peer.interfaces.demo.hooks import DemoHooks
from peer.interfaces.demo.scenes import Demo, require_output
from peer.platform.programs import find_program, get_console_python
from peer.platform.shell import join_command, quote_posix
from soma_protocol.errors import SomaError

ENGINE_FILE = "scripted_engine.py"
_PLAN = """\
[[task]]
name = "shipping"
text = "Make shipping free from 50 euros"

[[task]]
name = "checkout"
text = "Compute the checkout total"
after = ["shipping"]
"""
_ENGINE = '''\
"""Stand in for a coding agent: recognise a task of the demo's plan, and write its code."""

import sys
from pathlib import Path

if "Compute the checkout" in sys.argv[1]:
    code = "from shipping import fee\\n\\n\\ndef total(cents):\\n    return cents + fee(cents)\\n"
    Path("checkout.py").write_text(code)
    Path("test_checkout.py").write_text("import checkout\\n\\nassert checkout.total(10) == 500\\n")
    print("The total now includes the shipping fee.")
else:
    # The first attempt has an off-by-one error, which the project's check catches.
    operator = ">=" if Path("shipping.py").exists() else ">"
    code = f"def fee(cents):\\n    return 0 if cents {operator} 5000 else 490\\n"
    Path("shipping.py").write_text(code)
    Path("test_shipping.py").write_text("import shipping\\n\\nassert shipping.fee(5000) == 0\\n")
    print("Shipping is free from 50 euros.")
'''
_CHECK = """\
import glob
import runpy

for path in sorted(glob.glob("test_*.py")):
    runpy.run_path(path)
"""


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


def write_project(repository: Path, python: str) -> None:
    """Write the project's first files. Its check runs with the interpreter at the path `python`."""
    check = json.dumps(f"{quote_posix(python)} -B run_tests.py", ensure_ascii=False)
    files = {
        ENGINE_FILE: _ENGINE,
        "run_tests.py": _CHECK,
        "plan.toml": _PLAN,
        ".peer.toml": f"check = {check}\n",
    }
    repository.mkdir()
    for name, content in files.items():
        (repository / name).write_text(content, encoding="utf-8")
