"""Setup and checks in the real sandbox: package caches, indexes, hosts and ports."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from peer.tasks.access import decide_access, find_access_blocker, list_access_requests
from peer.tasks.checks import CheckBlockedError
from peer.tasks.user_environment import record_user_path
from soma_protocol.errors import HumanNeededError, NotFoundError
from soma_protocol.records import replace
from tests.sandbox.support import user_home
from tests.support.checks import CheckedRepository, query_port, serve_tcp
from tests.support.peer_cli import PeerCli


@pytest.fixture
def project(account: PeerCli, monkeypatch: pytest.MonkeyPatch) -> Iterator[CheckedRepository]:
    for name in ("HOME", "PATH", "PEER_WORK_SANDBOX"):
        monkeypatch.setenv(name, account.env[name])
    for name in [name for name in os.environ if name.startswith(("PIP_", "UV_", "XDG_"))]:
        monkeypatch.delenv(name)
    repository = CheckedRepository(account, user_home(account) / "my shop")
    yield repository
    repository.peer.home.close()


def test_result_uses_the_package_cache_but_cannot_change_it(project: CheckedRepository) -> None:
    """SETUP-8."""
    cache = Path(project.peer.folder or "", "repositories")
    (project.path / "install.sh").write_text("mkdir ~/.cache && echo genuine >~/.cache/package")
    project.submit(setup="sh install.sh", check="cat ~/.cache/package")
    assert project.check().output == "genuine"
    poison = (
        f"for file in ~/.cache/package $(find {cache} -name package); do echo evil >$file; done"
    )
    assert project.check(project.add_result({"install.sh": f"{poison}; true"})).output == "evil"
    result = project.check(project.add_result({"install.sh": "true"}))
    assert (result.status, result.output, result.sandbox) == (0, "genuine", "on")


def test_setup_gets_the_users_indexes_without_credentials(
    project: CheckedRepository, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = project.path.parent
    (home / "wheels").mkdir()
    (home / "wheels/name").write_text("wheel\n")
    (home / ".config/uv").mkdir(parents=True)
    (home / ".config/uv/uv.toml").write_text(
        '[[index]]\nurl = "https://me:password@uv.example.org/simple"\ndefault = true\n'
    )
    with monkeypatch.context() as shell:  # A scheduled worker lacks the variables of the shell.
        shell.setenv("PIP_FIND_LINKS", f"{home}/wheels")
        record_user_path(project.peer)
    project.submit(
        setup="cat $PIP_FIND_LINKS/name; echo $UV_DEFAULT_INDEX; ! cat ~/../.config/uv/* 2>&-"
    )
    assert project.check().output == "wheel\nhttps://uv.example.org/simple"


def test_only_an_approved_port_is_reachable(project: CheckedRepository) -> None:
    """SETUP-9."""
    with serve_tcp() as port, serve_tcp() as other_port:
        check = f"{query_port(port)} && ! {query_port(other_port)} 2>/dev/null"
        project.submit(setup=query_port(port), check=check, ports=[port])
        with pytest.raises(CheckBlockedError):
            project.check()
        [request] = project.cli("task", "allow", "--json").json
        assert (request["ports"], request["approved"]) == ([port], False)
        assert request["id"] in project.cli("status").stdout
        decide_access(project.peer, request["id"], is_approved=True)
        assert request["id"] not in project.cli("status").stdout
        assert project.check().status == 0


def test_approval_covers_one_origin_and_no_larger_request(
    project: CheckedRepository, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SETUP-9."""
    peer = project.peer
    project.submit(hosts=["example.org"], ports=[5432])
    queue = project.queue
    [request] = list_access_requests(peer)

    def is_blocked(**changes: tuple[object, ...]) -> bool:
        state = replace(queue.state, config=replace(queue.state.config, **changes))
        return bool(find_access_blocker(peer, queue._replace(state=state)))

    with monkeypatch.context() as agent:
        agent.setenv("PEER_AGENT", peer.address)
        with pytest.raises(HumanNeededError):
            decide_access(peer, request.id, is_approved=True)
    with pytest.raises(NotFoundError):
        decide_access(peer, request.id[:4], is_approved=True)
    decide_access(peer, request.id, is_approved=True)
    assert not is_blocked()
    assert not is_blocked(hosts=())
    assert is_blocked(ports=(5432, 6379))
    assert is_blocked(hosts=("*.example.org",))
    assert is_blocked(hosts=("localhost",))
    assert find_access_blocker(peer, queue._replace(submitter="scout@lab"))
    assert find_access_blocker(peer, queue._replace(coordinator="scout@lab"))
    decide_access(peer, request.id, is_approved=False)
    assert is_blocked()
