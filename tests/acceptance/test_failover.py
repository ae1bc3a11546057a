"""A night in which every machine fails, with the laptop off (`make acceptance`).

Three servers share twenty tasks over a git remote. The coordinator dies for good, the second
restarts, and the third has a full disk for a while. Codex, cron, sshd and the sandbox are real.
Only the model is scripted. The test runs no tick, and its only setting is the notification target.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field

import pytest

from tests.acceptance.machines import ANSWERS, Site, User, invite, run_as_root, set_up
from tests.engines.programs.model import (
    ModelRequest,
    ModelResponse,
    ToolCall,
    serve_model,
)
from tests.engines.programs.support import (
    download_source,
    poll_running_command,
    shell_call,
)
from tests.support.polling import pause, wait_until
from tests.support.servers.json_server import serve_json

pytestmark = [pytest.mark.integration, pytest.mark.timeout(3600)]

SERVERS = ("attic", "basement", "closet")
MODULES = [f"unit{number:02}" for number in range(20)]
THINKING_S = 30
FULL_DISK_S = 120
NIGHT_S = 1_800
EDIT = """echo 'SECONDS = 1' >schedule/{module}.py
printf 'from schedule import {module}\\nassert {module}.SECONDS\\n' >test_{module}.py"""


@dataclass
class Model:
    """A machine's model, which records when it starts and finishes the work on each module."""

    starts: list[tuple[str, float]] = field(default_factory=list)
    finishes: dict[str, float] = field(default_factory=dict)

    def __call__(self, request: ModelRequest) -> ModelResponse:
        if poll := poll_running_command(request):
            return poll
        module = re.findall(r"Add the module (unit\d+)", request.user + request.history)[0]
        if not request.tool_results:
            self.starts.append((module, time.monotonic()))
            return shell_call("codex", EDIT.format(module=module))
        if len(request.tool_results) == 1:
            pause(THINKING_S, "the model thinks")
            return ToolCall("mcp__peer__finish", {"text": f"Added {module}."})
        self.finishes.setdefault(module, time.monotonic())
        return f"Added {module}."

    def is_thinking(self) -> bool:
        """Return whether an agent is in the middle of its work."""
        return any(5 < time.monotonic() - start < THINKING_S - 10 for _, start in self.starts)


def test_night_survives_a_dead_coordinator_a_restart_and_a_full_disk(site: Site) -> None:
    models = {name: Model() for name in ("traveller", *SERVERS)}
    with ExitStack() as stack:
        machines = {
            name: site.add_machine(name, stack.enter_context(serve_model(model)).url, "codex")
            for name, model in models.items()
        }
        for machine in machines.values():
            machine.mount_disk()
            stack.callback(machine.power_off)
        laptop = machines["traveller"]
        webhook, notifications = stack.enter_context(serve_json(lambda body: (200, {})))
        set_up(laptop, "peer setup")
        laptop.run(f"peer config set notify.urls {webhook}")
        move = f"--move-to {site.create_remote('night')}"
        for name in SERVERS:
            invite(laptop, f"{name} --mine {move if name == SERVERS[0] else ''}", machines[name])
        coordinator = submit_plan(laptop)
        restarted, filled = (name for name in SERVERS if name != coordinator)

        with laptop.switch_off():
            wait_patiently(lambda: models[restarted].finishes and models[filled].is_thinking())
            machines[coordinator].power_off()
            killed = time.monotonic()
            wait_patiently(
                lambda: time.monotonic() > killed + 120 and models[restarted].is_thinking()
            )
            print(f"work resumed {models[restarted].starts[-1][1] - killed:.0f} s after the kill")
            machines[restarted].reboot()
            wait_patiently(models[filled].is_thinking)
            with machines[filled].fill_disk():
                pause(FULL_DISK_S, "the disk stays full")
            wait_patiently(lambda: any("20 done" in message["text"] for message in notifications))
            print(*(message["text"] for message in notifications), sep="\n")
            pause(60, "a duplicate result or notification would arrive")

        for survivor in (restarted, filled):
            finishes = models[survivor].finishes
            starts = [start for model in models.values() for start in model.starts]
            assert not [module for module, start in starts if start > finishes.get(module, start)]
        laptop.type("peer status report")
        report = json.loads(laptop.run("peer status report --json"))
        incidents = {(item["kind"], item["machine"]) for item in report["incidents"]}
        assert incidents >= {("restart", restarted), ("fault", filled)}
        assert {kind for kind, _ in incidents} >= {"failover"}
        laptop.type("peer task merge", ANSWERS)
        assert re.findall(r"unit\d+", laptop.run("git ls-files schedule")) == MODULES
        assert int(laptop.run("git rev-list --count main")) == 1 + len(MODULES)


def submit_plan(laptop: User) -> str:
    """Submit twenty tasks, of which every fifth follows another, and return their coordinator."""
    download_source("schedule==1.2.2", laptop.project)
    run_as_root("chown", "-R", f"{laptop.name}:", laptop.project)
    laptop.append("project/.peer.toml", 'check = "python3 -B -m unittest -q"\n')
    laptop.run("git init -q -b main && git add . && git commit -qm 'Import schedule'")
    lines = []
    for number, module in enumerate(MODULES):
        lines += ["[[task]]", f'name = "{module}"', f'text = "Add the module {module}."']
        if number % 5 == 4:
            lines.append(f'after = ["{MODULES[number - 4]}"]')
    laptop.append("plan.toml", "\n".join(lines))
    assert "may sleep" in " ".join(laptop.type("peer do --plan ~/plan.toml").split())
    tasks = json.loads(laptop.run("peer task list --json"))
    [coordinator] = {task["coordinator"] for task in tasks}
    return str(coordinator)


def wait_patiently(condition: Callable[[], object]) -> None:
    wait_until(condition, timeout_s=NIGHT_S, interval_s=1)
