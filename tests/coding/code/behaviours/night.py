"""Run a behaviour as a plan, with a shell script as the agent."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from socketserver import BaseRequestHandler, TCPServer
from threading import Thread

from tests.coding.code.behaviours.catalog import CLAIM, Behaviour, format_toml
from tests.coding.code.behaviours.downloads import download_package
from tests.journeys.team import Account
from tests.support.peer_cli import ROOT

CACHE = ROOT / "build/behaviours"
_AGENT = """marker=$(git rev-parse --absolute-git-dir)/agent-has-run
if [ ! -e "$marker" ]; then
(
{commands}
) >&2
touch "$marker"
fi
printf '%s\\n' {reply}
"""


def run_behaviour(account: Account, behaviour: Behaviour) -> str:
    """Submit the tasks of a behaviour, wait until none can continue, and return the last ID."""
    with ExitStack() as cleanup:
        script = behaviour.script
        ports = []
        if "$SERVICE_PORT" in script:
            ports.append(cleanup.enter_context(_serve_slow_starter()))
            script = f"SERVICE_PORT={ports[0]}\n{script}"
        behaviour.create_repository(download_package(behaviour.package, CACHE), account.base, ports)
        tasks = [_install_agent(account, behaviour, "change", script)]
        tasks[0]["check"] = behaviour.task_check
        if behaviour.earlier_script:
            tasks[0]["after"] = ["earlier"]
            tasks.insert(0, _install_agent(account, behaviour, "earlier", behaviour.earlier_script))
        plan = account.directory / "plan.toml"
        plan.write_text("".join(f"[[task]]\n{format_toml(task)}" for task in tasks))
        submit = ["do", "--plan", str(plan), "--json"]
        task_id = account(*submit).json["tasks"][-1]["id"]
        if ports:
            [request] = account.wait_for_rows("approve")
            account("approve", request["id"])
        # The same plan returns the same tasks. `PeerCli` limits the duration of a single command.
        while account.show_task(task_id)["state"] not in ("done", "failed", "needs_input"):
            account.run([*submit, "--wait", "--timeout", "60"])
    return str(task_id)


def _install_agent(
    account: Account, behaviour: Behaviour, name: str, commands: str
) -> dict[str, object]:
    """Configure an engine that runs commands, and return a plan's task for it."""
    reply = shlex.quote(behaviour.reply or json.dumps({"result": CLAIM}))
    program = account.directory / "bin" / name
    script = behaviour.build_script(_AGENT.format(commands=commands or ":", reply=reply))
    program.write_text(f"#!/bin/sh\n{script}", encoding="utf-8")
    program.chmod(0o755)
    account("config", "set", f"engines.{name}", str(program))
    return {"name": name, "engine": name, "text": f"Improve the package ({name})."}


@contextmanager
def _serve_slow_starter() -> Iterator[int]:
    """Yield the port of a service that is ready from its second connection on."""
    replies = iter([b"starting"])

    class Handler(BaseRequestHandler):
        def handle(self) -> None:
            self.request.sendall(next(replies, b"ready"))

    with TCPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
