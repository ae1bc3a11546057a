"""The approval of MCP servers, and the choice of a member that has them."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.extensions.tasks.progress.start import assess_start
from peer.extensions.tasks.repository.network_access import (
    find_attempt_blocker,
    review_access,
)
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.submission.tool_notes import find_unoffered_server, list_server_lacks
from peer.extensions.tasks.tool_servers.approvals import (
    list_task_requests,
    list_tool_requests,
    store_tools,
)
from peer.extensions.tasks.worker.tool_servers import approve_server
from peer.kernel.base.local_peer import LocalPeer
from peer.trust.approvals.decisions import list_pending
from soma_protocol.errors import HumanNeededError
from tests.support.homes import tasks as homes
from tests.support.tasks.commands import cancel_task
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.tool_servers import (
    OWNER_SERVER,
    REPOSITORY_SERVER,
    commit_servers,
    define_owner_servers,
)
from tests.support.tasks.transfers import RemoteSquad, squad

__all__ = ["shop", "squad"]
pytestmark = [pytest.mark.integration, pytest.mark.posix]


@pytest.fixture(autouse=True)
def user_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))


def approve(peer: LocalPeer, task: Task) -> None:
    for request in list_task_requests(peer, homes.get_task(peer, task.id)):
        approve_server(peer, request, ())


def test_approval_covers_one_definition_and_not_the_tasks_of_agents(
    shop: RepositoryPeer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TOOLS-2."""
    commit_servers(shop.repo, ["docs"], docs=REPOSITORY_SERVER)
    task = shop.add_task()
    with monkeypatch.context() as agent:
        agent.setenv("PEER_AGENT", shop.peer.address)
        with pytest.raises(HumanNeededError):
            approve(shop.peer, task)
    assert find_attempt_blocker(shop.peer, task)
    approve(shop.peer, task)
    assert not find_attempt_blocker(shop.peer, task)
    assert find_attempt_blocker(shop.peer, shop.add_task(by_agent=True))
    define_owner_servers(tmp_path, docs=OWNER_SERVER)
    assert find_attempt_blocker(shop.peer, task)
    define_owner_servers(tmp_path)
    (shop.repo / ".mcp.json").write_text("{}")
    assert not find_attempt_blocker(shop.peer, task)
    shop.advance_branch({".mcp.json": '{"mcpServers": {"docs": {"command": "other"}}}'})
    assert find_attempt_blocker(shop.peer, task)


def test_empty_list_or_revocation_leaves_no_server(shop: RepositoryPeer) -> None:
    """TOOLS-1."""
    commit_servers(shop.repo, ["docs"], docs=REPOSITORY_SERVER)
    task = shop.add_task()
    approve(shop.peer, task)
    store_tools(shop.peer, list_tool_requests(shop.peer)[0].approval, ())
    assert find_attempt_blocker(shop.peer, task)
    approve(shop.peer, task)
    shop.advance_branch({".peer.toml": "tools = []"})
    assert list_task_requests(shop.peer, task) == []


def test_undefined_server_pauses_a_task_until_it_is_cancelled(shop: RepositoryPeer) -> None:
    """TOOLS-4."""
    commit_servers(shop.repo, ["docs"])
    task = shop.add_task()
    shop.run_until_idle("echo done")
    assert (shop.reload(task).state, shop.reload(task).reason_code) == ("waiting", "tools_missing")
    assert not shop.prompts.exists()
    review_access(shop.peer)
    assert [request.kind for request in list_pending(shop.peer)] == ["server"]
    cancel_task(shop.peer, task.id)
    review_access(shop.peer)
    assert list_pending(shop.peer) == []


@pytest.mark.parametrize("role", ["worker", "coordinator"])
def test_tasks_go_to_the_member_that_has_approved_their_server(
    squad: RemoteSquad, role: str
) -> None:
    """TOOLS-2, TOOLS-5."""
    member = getattr(squad, role)
    repository = squad.shop.repo
    commit_servers(repository, ["docs"], docs=REPOSITORY_SERVER)
    first = squad.submit("touch a", on=member.name)
    approve(squad.submitter, first)
    for _ in range(3):
        squad.step(squad.coordinator, squad.worker, squad.submitter)
    assert squad.shop.reload(first).reason_code == "access_needed"
    assert find_unoffered_server(squad.submitter, member.name, str(repository))
    approve(member, first)
    squad.run_night(first)
    assert not find_unoffered_server(squad.submitter, member.name, str(repository))
    tasks = [squad.submit(f"touch {name}", on="") for name in "bc"]
    squad.run_night(*tasks)
    for task in tasks:
        [attempt] = homes.list_attempts(
            squad.coordinator, homes.get_task(squad.coordinator, task.id)
        )
        assert (attempt.worker or squad.coordinator.address) == member.address


@pytest.mark.parametrize("is_defined", [True, False])
def test_squad_task_waits_without_failing_until_a_member_approves(
    squad: RemoteSquad, tmp_path: Path, is_defined: bool
) -> None:
    """TOOLS-4."""
    if is_defined:  # Only the coordinator is left to run it.
        squad.shop.cli("squad", "remove", "dev", "librarian")
        define_owner_servers(tmp_path, docs=OWNER_SERVER)
    commit_servers(squad.shop.repo, ["docs"])
    task = squad.submit("touch a", on="")
    for _ in range(5):
        squad.step(squad.coordinator, squad.worker, squad.submitter)
    waiting = homes.get_task(squad.coordinator, task.id)
    assert (waiting.reason_code, waiting.interruptions) == ("tools_missing", 1)
    assert assess_start(squad.submitter, [task.id]).is_stopped
    define_owner_servers(tmp_path, docs=OWNER_SERVER)
    member = squad.coordinator if is_defined else squad.worker
    [request] = list_tool_requests(member)
    approve_server(member, request, ())
    squad.run_night(task)


def test_servers_that_are_not_requested_are_lacks(shop: RepositoryPeer, tmp_path: Path) -> None:
    commit_servers(shop.repo, ["docs"], docs=REPOSITORY_SERVER, other=REPOSITORY_SERVER)
    define_owner_servers(tmp_path, wiki=OWNER_SERVER)
    lacks = list_server_lacks(str(shop.repo), has_tools=True)
    assert [lack.name.split()[-1] for lack in lacks] == ["other", "wiki"]
    assert 'tools = ["docs", "other"]' in lacks[0].reason
    assert len(list_server_lacks(str(shop.repo), has_tools=False)) == 3


def test_requesting_a_server_keeps_the_detected_check(shop: RepositoryPeer) -> None:
    shop.commit_files({"package.json": '{"scripts": {"test": "node test.js"}}'})
    commit_servers(shop.repo, ["docs"], docs=REPOSITORY_SERVER)
    config = shop.get_queue(shop.add_task()).state.config
    assert config.check
    assert config.tool_definitions
