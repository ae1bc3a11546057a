"""Setup and checks in the real sandbox: package caches, indexes, hosts and ports."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.code.workspace.runner import CheckBlockedError
from peer.coding.tasks.repository.network_access import (
    find_access_blocker,
)
from peer.engines.environment import record_user_environment
from peer.trust.approvals.decisions import find_approval, list_approvals
from peer.trust.approvals.kinds import store_decision
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.records import replace
from tests.engines.sandbox.support import (
    Json,
    has_ended,
    join_squad,
    user_home,
    wait_for_workers,
)
from tests.support.peer_cli import PeerCli
from tests.support.repositories import run_git
from tests.support.servers.tcp import query_port, serve_tcp
from tests.support.tasks.checks import CheckedRepository, write_config
from tests.support.tasks.external_content import READ_ALL_CONTENT, add_external_content, needs_lfs

pytestmark = pytest.mark.integration


def test_result_uses_the_package_cache_but_cannot_change_it(project: CheckedRepository) -> None:
    """SETUP-8. The result's setup and check both try to poison it."""
    caches = Path(project.peer.folder or "", "repositories")
    (project.path / "install.sh").write_text(
        "mkdir -p ~/.cache/pip/http && echo genuine >~/.cache/pip/http/a; cp -n price.txt ~/build"
    )
    poison = (
        f"for file in ~/.cache/pip/http/a $(find {caches} -type f 2>&-); do echo evil >$file; done"
    )
    project.submit(setup="sh install.sh", check=f"cat ~/build ~/.cache/pip/http/a; {poison}; :")
    assert project.check().output.split() == ["wrong", "genuine"]
    hostile = project.add_result({"install.sh": f"{poison}; echo planted >~/build"})
    assert project.check(hostile).output.split() == ["planted", "evil"]
    honest = {"install.sh": "cp -n price.txt ~/build", "price.txt": "right\n"}
    result = project.check(project.add_result(honest))
    assert (result.output.split(), result.sandbox) == (["right", "genuine"], "on")


def test_setup_gets_the_users_indexes_without_credentials(
    project: CheckedRepository, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = project.path.parent
    (home / "wheels").mkdir()
    (home / "wheels/name").write_text("wheel\n")
    settings = home / ".config/uv/uv.toml"
    settings.parent.mkdir(parents=True)
    settings.write_text(
        '[[index]]\nurl = "https://me:password@uv.example.org/simple"\ndefault = true\n'
    )
    with monkeypatch.context() as shell:  # A scheduled worker lacks the variables of the shell.
        shell.setenv("PIP_FIND_LINKS", f"{home}/wheels")
        record_user_environment(project.peer)
    project.submit(setup=f"cat $PIP_FIND_LINKS/name; echo $UV_DEFAULT_INDEX; ! cat {settings} 2>&-")
    assert project.check().output == "wheel\nhttps://uv.example.org/simple"


def test_check_gets_a_forge_token_from_neither_a_file_nor_an_allowed_variable(
    project: CheckedRepository, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FORGE-3."""
    from peer.coding.forge.clients.tokens import StoredToken, store_token  # noqa: PLC0415

    peer, token = project.peer, "0123456789" * 4
    store_token(StoredToken("gitea", "https://forge.example", token), peer.folder or "")
    monkeypatch.setenv("BUILD_URL", f"https://{token}@forge.example")
    monkeypatch.setenv("BUILD_MODE", "fast")
    peer.settings = peer.settings.override({"work.env": "BUILD_*"})
    project.submit(check=f"echo $BUILD_MODE $BUILD_URL; ! cat {peer.folder}/key-* 2>&-")
    assert project.check().output == "fast"


def test_only_an_approved_port_is_reachable(project: CheckedRepository) -> None:
    """SETUP-9."""
    with serve_tcp() as port, serve_tcp() as other_port:
        check = f"{query_port(port)} && ! {query_port(other_port)} 2>/dev/null"
        project.submit(setup=query_port(port), check=check, ports=[port])
        with pytest.raises(CheckBlockedError):
            project.check()
        [request] = project.cli("approve", "--json").json
        assert (request["details"]["ports"], request["state"]) == ([port], "open")
        assert request["id"] in project.cli("status").stdout
        store_decision(
            project.peer, replace(find_approval(project.peer, request["id"]), state="approved")
        )
        assert request["id"] not in project.cli("status").stdout
        assert project.check().status == 0


def test_approval_covers_one_origin_and_no_larger_request(
    project: CheckedRepository, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SETUP-9."""
    peer = project.peer
    project.submit(hosts=["example.org"], ports=[5432])
    queue = project.queue
    [request] = [each for each in list_approvals(peer) if each.kind == "hosts"]
    approval = replace(request, state="approved")

    def is_blocked(**changes: tuple[object, ...]) -> bool:
        state = replace(queue.state, config=replace(queue.state.config, **changes))
        return bool(find_access_blocker(peer, queue._replace(state=state)))

    with monkeypatch.context() as agent:
        agent.setenv("PEER_AGENT", peer.address)
        with pytest.raises(HumanNeededError):
            store_decision(peer, approval)
    with pytest.raises(UsageError):
        find_approval(peer, request.id[:-1])
    store_decision(peer, approval)
    assert not is_blocked()
    assert not is_blocked(hosts=())
    assert is_blocked(ports=(5432, 6379))
    assert is_blocked(hosts=("*.example.org",))
    assert is_blocked(hosts=("localhost",))
    assert find_access_blocker(peer, queue._replace(submitter="scout@lab"))
    assert find_access_blocker(peer, queue._replace(coordinator="scout@lab"))
    store_decision(peer, replace(request, state="denied"))
    assert is_blocked()


def submit_with_port(account: PeerCli, port: int, *options: str) -> str:
    """Submit a task whose setup, agent and check all need a port, and return its ID."""
    repository = user_home(account) / "shop"
    repository.mkdir()
    query = query_port(port)
    (repository / "agent.sh").write_text(f"cat ~/installed >result && {query} >>result && echo ok")
    write_config(
        repository,
        setup=f"{query} >~/installed",
        check=f"{query} && test -s ~/installed",
        ports=[port],
    )
    for name in ("core", "scout"):
        account("config", "set", "engines.stub", "sh agent.sh", "--as", name)
        account("config", "set", "work.normal", "stub", "--as", name)
    return str(account("do", "--json", "--repo", str(repository), *options, "Work.").json["id"])


def approve_when_waiting(account: PeerCli, task_id: str, name: str) -> None:
    """Wait until the submitter sees that a task waits for a peer's approval, and give it."""

    def find_request() -> str:
        account("tick", "--all", env={"PEER_NAME": ""})
        task = account("task", "show", task_id, "--json").json
        requests = account("approve", "--json", "--as", name).json
        is_named = requests and requests[0]["id"] in (task["reason"] or "")
        return requests[0]["id"] if is_named and task["state"] == "waiting" else ""

    account("approve", wait_for_workers(account, find_request), "--as", name)


def wait_for_result(account: PeerCli, task_id: str) -> None:
    def show_task() -> Json:
        account("tick", "--all", env={"PEER_NAME": ""})
        return dict(account("task", "show", task_id, "--json").json)

    wait_for_workers(account, show_task, has_ended)
    task = show_task()
    assert [attempt["outcome"] for attempt in task["attempts"]] == ["landed"]
    assert run_git(user_home(account) / "shop", "show", f"{task['commit']}:result") == "PING\nPING"


def test_remote_task_waits_for_its_coordinator_and_its_worker(account: PeerCli) -> None:
    """SETUP-3, SETUP-9."""
    join_squad(account)
    with serve_tcp() as port:
        task_id = submit_with_port(account, port, "--squad", "dev", "--on", "scout")
        approve_when_waiting(account, task_id, "core")
        approve_when_waiting(account, task_id, "scout")
        wait_for_result(account, task_id)


def test_waiting_for_a_task_ends_with_the_command_that_approves_it(account: PeerCli) -> None:
    repository = user_home(account) / "shop"
    repository.mkdir()
    write_config(repository, check="true", hosts=["example.org"])
    account("config", "set", "engines.stub", "echo")
    arguments = ("--wait", "--engine", "stub", "--repo", str(repository), "Work.")
    errors = account("do", *arguments, code=6).stderr
    [request] = account("approve", "--json").json
    assert f"peer approve {request['id']}" in errors


@needs_lfs
def test_git_tools_write_the_git_directory_and_need_no_origin(project: CheckedRepository) -> None:
    """REPO-9."""
    write_config(project.path)
    add_external_content(project.path)
    setup = """
        git submodule update --init --recursive
        git reset --hard
        grep apples prices.csv
        git lfs install
        git lfs pull
        git submodule foreach git lfs pull
        git config tool.installed true
    """
    check = f"""
        test -x .git/hooks/pre-push
        git config tool.installed
        echo right >price.txt
        git stash
        test -z "$(git status --porcelain)"
        git stash pop
        {READ_ALL_CONTENT}
    """
    project.submit(setup=setup, check=check)
    assert project.check().status == 0, project.log
