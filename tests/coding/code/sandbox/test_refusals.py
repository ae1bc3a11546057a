"""A refusal by the real sandbox leads to a hint, and following the hint lets the task succeed."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest

from tests.engines.sandbox.support import (
    Json,
    install_program,
    join_squad,
    skip_probe,
    user_home,
    wait_for_workers,
)
from tests.support.peer_cli import PeerCli
from tests.support.repositories import run_git
from tests.support.servers.tcp import serve_tcp
from tests.support.tasks.checks import write_config
from tests.support.web_client import ParsedPage, WebClient

pytestmark = pytest.mark.integration
DOWNLOAD = "curl -fs http://packages.invalid/library.jar"


class _EmptyHandler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(204)
        self.end_headers()


@pytest.fixture
def online(account: PeerCli) -> Iterator[PeerCli]:
    """Return a user whose own proxy answers for every host."""
    with HTTPServer(("127.0.0.1", 0), _EmptyHandler) as server:
        Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        for name in ("http_proxy", "HTTP_PROXY"):
            account.env[name] = f"http://127.0.0.1:{server.server_port}"
        yield account
        server.shutdown()


def create_shop(account: PeerCli, **config: str) -> Path:
    shop = user_home(account) / "shop"
    shop.mkdir()
    write_config(shop, **config)
    agent = install_program(account, "agent", "#!/bin/sh\necho 12 >price && echo ok\n")
    for name in ("core", "scout"):
        account("config", "set", "engines.stub", str(agent), "--as", name)
        account("config", "set", "work.normal", "stub", "--as", name)
    return shop


def create_data(account: PeerCli, name: str) -> Path:
    path = user_home(account) / name
    path.write_text("12\n")
    path.chmod(0o644)
    return path


def wait_for_task(account: PeerCli, task_id: str, state: str = "") -> Json:
    """Return a task once it has a state or, by default, hints."""

    def is_ready(task: Json) -> bool:
        return bool(
            task["state"] == state or (not state and task["hints"] and task["state"] != "running")
        )

    def show_and_approve() -> Json:
        task = dict(account("task", "show", task_id, "--json").json)
        if is_ready(task):
            return task
        account("tick", "--all", env={"PEER_NAME": ""})
        if task["awaiting_approval"]:
            for approval in account("approve", "--json", env={"PEER_NAME": ""}).json:
                if approval["decider"] == "steward":
                    account("approve", approval["id"], env={"PEER_NAME": ""})
        return task

    return wait_for_workers(account, show_and_approve, is_ready)


def fail_shell_task(account: PeerCli, command: str, *options: str) -> Json:
    skip_probe(account)
    task_id = account("do", "--json", "--method", "shell", *options, command).json["id"]
    return wait_for_task(account, task_id)


def skip_backoff(account: PeerCli, task_id: str) -> None:
    account("task", "cancel", task_id)
    wait_for_task(account, task_id, "cancelled")
    account("task", "retry", task_id)


def select_findings(hints: list[str]) -> list[str]:
    """Return the hints without the general list, which is a heading and its items."""
    return [hint for hint in hints if not (hint.endswith(":") or hint.startswith("- "))]


def run_suggested_commands(account: PeerCli, hints: list[str]) -> None:
    for command in re.findall(r"`peer ([^`]+)`", " ".join(select_findings(hints))):
        account(*shlex.split(command))
    skip_probe(account)


def append_suggested_lines(shop: Path, hints: list[str]) -> None:
    with (shop / ".peer.toml").open("a") as file:
        file.writelines(
            f"{line}\n" for line in re.findall(r"`(\w+ = .+?)`", " ".join(select_findings(hints)))
        )


def approve_item(account: PeerCli) -> None:
    [approval] = account("approve", "--json").json
    account("approve", approval["id"])


def test_host_of_a_silent_setup_is_named_in_every_view(online: PeerCli) -> None:
    shop = create_shop(online, setup=DOWNLOAD)
    submission = online.run(["do", "--wait", "--repo", str(shop), "Raise the price."])
    [task] = online("task", "list", "--json").json
    for view in (
        submission.stdout + submission.stderr,
        online("task", "show", task["id"]).stdout,
        online("status", "report").stdout,
        ParsedPage(WebClient(online, "core").log_in().get(f"/tasks/{task['id']}")).text,
    ):
        assert 'hosts = ["packages.invalid"]' in view
    append_suggested_lines(shop, task["hints"])
    run_git(shop, "commit", "-am", "Allow the host")
    run_suggested_commands(online, task["hints"])
    approve_item(online)
    assert not wait_for_task(online, task["id"], "done")["hints"]


def test_trial_names_only_the_port_and_path_that_exist(account: PeerCli) -> None:
    create_data(account, "prices.csv")
    with serve_tcp() as port:
        query = f"socat /dev/null TCP4:localhost:{port}"
        check = f"cat /srv/shop/a; cat ~/prices.csv; {query} && cat ~/prices.csv"
        shop = create_shop(account, setup="frob || true", check=check)
        arguments = ["task", "init", "--json", str(shop)]
        _, *hints = account.run(arguments).json["problems"]
        assert len(select_findings(hints)) == 2
        assert "/srv/shop" not in str(hints)
        append_suggested_lines(shop, hints)
        run_suggested_commands(account, hints)
        account.run(arguments)
        approve_item(account)
        account(*arguments)


def test_remote_shell_task_names_its_needs_but_not_the_workers_settings(online: PeerCli) -> None:
    """HINT-2, SANDBOX-1."""
    online("join", str(online.share), "--name", "kay", env={"PEER_NAME": ""})
    online("member", "admit", "kay", "--steward", env={"PEER_NAME": ""})
    online("config", "set", "work.shell", "no")
    join_squad(online)
    online("config", "set", "work.hosts", "intranet.example.org", "--as", "scout")
    read = f"cat '{create_data(online, 'my prices.csv')}'"
    task = fail_shell_task(online, f"{read}; {DOWNLOAD} && {read}", "--squad=dev")
    assert ["--as scout" in hint for hint in select_findings(task["hints"])] == [True, True]
    assert "intranet" not in str(task)
    run_suggested_commands(online, task["hints"])
    assert "intranet" in online("config", "show", "--json", "--as", "scout").stdout
    skip_backoff(online, task["id"])
    task = wait_for_task(online, task["id"], "done")
    assert (task["hints"], task["result_metadata"]["sandbox"]) == ([], "on")


def test_remote_baseline_passes_once_its_path_and_program_are_provided(account: PeerCli) -> None:
    join_squad(account)
    # In one pipeline, the two error messages would be interleaved in about 1 % of the runs.
    check = f"prices=$(cat {create_data(account, 'prices.csv')}); echo $prices | frob"
    shop = create_shop(account, check=check)
    task_id = account("do", "--json", "--on", "scout", "--repo", str(shop), "Work.").json["id"]
    hints = wait_for_task(account, task_id, "needs_input")["hints"]
    assert len(select_findings(hints)) == 2
    install_program(account, "frob", "#!/bin/sh\ngrep 12\n")
    run_suggested_commands(account, hints)
    account("task", "rebase")
    assert not wait_for_task(account, task_id, "done")["hints"]


def test_refusals_that_no_setting_should_lift_are_named(account: PeerCli) -> None:
    """HINT-2."""
    account.env |= dict.fromkeys(("https_proxy", "HTTPS_PROXY"), "http://127.0.0.1:1")
    account("config", "set", "work.hosts", "packages.invalid")
    link = user_home(account) / "notes"
    link.symlink_to(create_data(account, ".netrc"))
    program = install_program(account, "tool", "")
    command = f"cat {link}; touch {program}; curl -fs https://packages.invalid"
    task = fail_shell_task(account, command)
    refusals = [item for item in task["result_metadata"]["refusals"] if item["subject"] != "policy"]
    assert {item["kind"]: item["subject"] for item in refusals} == {
        "private": str(link),
        "read_only": str(program),
        "unreachable": "packages.invalid",
    }
    assert "peer config" not in str(select_findings(task["hints"]))


def test_host_that_only_the_agent_needs_is_named(online: PeerCli) -> None:
    shop = create_shop(online, check="true")
    install_program(online, "agent", f"#!/bin/sh\n{DOWNLOAD} && echo 12 >price && echo ok\n")
    task = wait_for_task(online, online("do", "--json", "--repo", str(shop), "Work.").json["id"])
    assert 'hosts = ["packages.invalid"]' in " ".join(task["hints"])


@pytest.mark.parametrize("step", ["setup", "check"])
def test_silent_failure_lists_the_withheld_things_without_the_machines_own(
    account: PeerCli, step: str
) -> None:
    account.env["SHOP_LOGIN"] = "hunter2"
    shop = create_shop(account, **{step: "false"})
    shown = account.run(["do", "--wait", "--repo", str(shop), "Raise the price."]).stderr
    [task] = account("task", "list", "--json").json
    for line in ("ports = [", "copy = [", "work.env", "work.read", "--no-sandbox"):
        assert line in shown
        assert line in str(task["hints"])
    assert not re.search("SHOP_LOGIN|hunter2", shown + str(task))
