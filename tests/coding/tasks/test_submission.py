"""Every interface submits tasks through the same checks, and gets the same warnings."""

from __future__ import annotations

import io
from collections.abc import Callable
from contextlib import redirect_stderr
from pathlib import Path
from typing import Any

import pytest

from peer import Peer
from peer.coding.tasks.chat.commands import COMMANDS
from peer.coding.tasks.commands.do import command as do_command
from peer.coding.tasks.operations.do import do, submit_request
from peer.coding.tasks.operations.task import list_tasks
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.submission import prepare
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.tools.task_tools import AttemptTools
from peer.coding.tasks.web.task_form import submit_task
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.web.models import UploadForm
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError
from tests.support.homes import tasks as homes
from tests.support.network import Network
from tests.support.tasks.network import dispatch_task, make_run_rule, make_squad_network, start_task

TEXT = "Count the stock."
WARNINGS = {
    "describe_missing_confinement": "the missing sandbox",
    "billing.describe_api_keys": "the billed key",
}


@pytest.fixture
def network() -> Network:
    return make_squad_network("core", "scout")


@pytest.fixture
def core(network: Network, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Peer:
    """Return a peer with one running task, for the tool that adds subtasks."""
    local = network.peers["core"]
    api = Peer(str(tmp_path), local.identity, local=local)
    start_task(local)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Invocation, "open_context", lambda _: api.local)
    for name, warning in WARNINGS.items():
        monkeypatch.setattr(f"{prepare.__name__}.{name}", lambda *_, text=warning: text)
    return api


def count_tasks(api: Peer) -> int:
    return len(list_tasks(api.local))


def use_command(api: Peer, *arguments: str, **options: str) -> str:
    flags = [f"--{name}={value}" for name, value in options.items()]
    with redirect_stderr(io.StringIO()) as notes:
        do_command.main([*flags, *arguments], standalone_mode=False)
    return notes.getvalue()


def use_plan(api: Peer, text: str, **options: str) -> str:
    lines = [f"{key} = {value!r}" for key, value in {"name": "a", "text": text, **options}.items()]
    Path("plan.toml").write_text("\n".join(["[[task]]", *lines]))
    return use_command(api, plan="plan.toml")


def use_api(api: Peer, text: str, on: str = "", engine: str = "") -> str:
    warnings: list[str] = []
    do(api.local, text, options=TaskOptions(on=on, engine=engine), on_warning=warnings.append)
    return "\n".join(warnings)


def use_dashboard(api: Peer, text: str, on: str = "", engine: str = "") -> str:
    form = UploadForm(text=text, target=on and f"peer:{on}", engine=engine)
    return submit_task(api, form).message


def use_session_tool(api: Peer, text: str, on: str = "", engine: str = "") -> str:
    from peer.coding.delegation.tools import task_access, team_tools  # noqa: PLC0415

    controller = team_tools.TaskController(task_access.TaskAccess())
    return "\n".join(controller.add_task(api, text, on=on, engine=engine))


def use_task_tool(api: Peer, text: str, **options: Any) -> str:
    tools = AttemptTools(f"{list_tasks(api.local)[0].id}:1", lambda: api)
    return "\n".join(tools.add_task(api, text, **options))


def use_a2a(api: Peer, text: str, on: str = "core") -> str:
    from peer.extensions.a2a import requests, rpc  # noqa: PLC0415

    return rpc._send_task(api, on, requests.Submission(text, "task", "", "", "digest"), [])


def use_chat(api: Peer, text: str) -> str:
    return COMMANDS["/do"].run(api.local, text, "1")


Interface = Callable[..., str]
WITH_ENGINE: list[Interface] = [
    use_command,
    use_plan,
    use_api,
    use_dashboard,
    use_task_tool,
]
NEEDS_A2A = pytest.mark.extensions("a2a")
INVALID_REQUESTS = [
    (" ", {}, UsageError),
    (TEXT, {"on": "nobody"}, NotFoundError),
    (TEXT, {"on": "all"}, UsageError),
]


@pytest.mark.parametrize(
    ("interface", "text", "options", "error"),
    [
        *((interface, *request) for interface in WITH_ENGINE for request in INVALID_REQUESTS),
        *(pytest.param(use_a2a, *request, marks=NEEDS_A2A) for request in INVALID_REQUESTS),
        *(
            (use_session_tool, *request)
            for request in (*INVALID_REQUESTS, (TEXT, {"engine": "magic"}, UsageError))
        ),
        *((interface, TEXT, {"engine": "magic"}, UsageError) for interface in WITH_ENGINE),
    ],
)
def test_invalid_request_is_refused(
    core: Peer, interface: Interface, text: str, options: dict[str, str], error: type[SomaError]
) -> None:
    with pytest.raises(error):
        interface(core, text, **options)
    assert count_tasks(core) == 1


@NEEDS_A2A
def test_task_that_the_charter_forbids_is_refused(network: Network, core: Peer) -> None:
    network.sign_charter(make_run_rule("agent", "forbidden"))
    network.run_rounds(1)
    for interface in (*WITH_ENGINE, use_session_tool, use_a2a, use_chat):
        with pytest.raises(HumanNeededError):
            interface(core, TEXT)
    assert count_tasks(core) == 1


@pytest.mark.parametrize(
    "interface",
    [
        *WITH_ENGINE,
        use_session_tool,
        use_chat,
    ],
)
def test_submitter_gets_every_warning(core: Peer, interface: Interface) -> None:
    reply = interface(core, TEXT)
    assert [warning for warning in WARNINGS.values() if warning not in reply] == []
    assert count_tasks(core) == 2


def test_agent_of_another_peers_task_is_told_nothing_about_this_machine(
    network: Network, core: Peer
) -> None:
    scout = network.peers["scout"]
    parent = homes.get_task(scout, dispatch_task(network, "Sort it.", on="scout").id)
    assert not prepare.prepare_tasks(scout, NewTask(TEXT), "agent", parent=parent).may_warn


def test_agent_cannot_leave_the_sandbox(core: Peer) -> None:
    request = NewTask(TEXT, options=TaskOptions(no_sandbox=True))
    with pytest.raises(HumanNeededError):
        submit_request(core.local, prepare.prepare_tasks(core.local, request, "agent"))
