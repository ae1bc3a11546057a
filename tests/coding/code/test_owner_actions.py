"""The user and the user's agents share one peer, but only the user decides on its tasks."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from peer import Peer
from peer.coding.code.operations.task import merge_tasks, rebase_tasks
from peer.coding.sessions.hooks.hooks import describe_halt
from peer.coding.tasks.operations.task import accept_results, move_tasks, reject_task
from peer.coding.tasks.policy.blockers import find_work_blocker
from peer.coding.tasks.submission.commands import submit_command
from peer.engines.selection.ranking import record_connection
from peer.home.caller import UNREGISTERED, Caller
from peer.home.local_peer import LocalPeer
from peer.membership.stewards.confirmations import collect_confirmations
from peer.membership.stewards.halts import sign_halt
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import HumanNeededError
from soma_protocol.messages import Endorsement
from soma_protocol.records import replace
from tests.support import peer_cli
from tests.support.agents.sessions import SessionOpener, open_session
from tests.support.homes import tasks as homes
from tests.support.network import Network, make_network

__all__ = ["open_session"]


@pytest.fixture
def network(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Network:
    """Return a network in which the steward kay has connected Claude Code and Codex."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("peer.coding.sessions.runtime.registry.find_root_commit", lambda root: "")
    network = make_network()
    network.add_mailboxes("kay", "codex")
    network.run_rounds(2)
    for program in ("claude", "codex"):
        record_connection(network.peers["kay"], program, is_connected=True)
    return network


def act_as(local: LocalPeer, program: str = "") -> Peer:
    """Return the API of a peer for an agent that has no session, or else for the user."""
    peer = Peer("", local.identity, local=replace(local))
    peer.caller = Caller(UNREGISTERED, program=program) if program else Caller()
    return peer


def test_stewards_peer_obeys_a_halt_and_must_confirm_it(
    network: Network, open_session: SessionOpener
) -> None:
    """HALT-12."""
    kay = network.peers["kay"]
    roster = get_authorization(kay).roster
    assert roster is not None
    session = open_session(kay)
    act_as(kay).send("claude", "Continue.")
    scopes = {sign_halt(network.signing, kay.address, "drill").hash: kay.address}
    [before] = collect_confirmations(kay.share, roster.cluster, roster, scopes).values()
    network.tick("kay")
    [after] = collect_confirmations(kay.share, roster.cluster, roster, scopes).values()
    assert describe_halt(kay)
    assert find_work_blocker(kay)
    assert not session.wake()
    assert before.missing == after.confirmed == ("kay",)


_USER_ACTIONS: dict[str, Callable[[Peer, str], object]] = {
    "accept": lambda peer, id: accept_results(peer.local, [id]),
    "reject": lambda peer, id: reject_task(peer.local, id, "no"),
    "merge": lambda peer, id: merge_tasks(peer.local),
    "rebase": lambda peer, id: rebase_tasks(peer.local),
    "move": lambda peer, id: move_tasks(peer.local, source="core", destination="scout"),
    "mute": lambda peer, id: peer.mute("core"),
    "retract": lambda peer, id: peer.retract(id),
    "erase": lambda peer, id: peer.erase(id),
    "cancel": lambda peer, id: peer.erase(id),
    "supersede": lambda peer, id: peer.share("new", supersedes=[id]),
    "endorse": lambda peer, id: peer.send("all", Endorsement(), reply_to=id),
}


@pytest.mark.parametrize("action", _USER_ACTIONS)
def test_api_refuses_an_agent_the_users_actions(network: Network, action: str) -> None:
    """AGENT-1."""
    [insight_id] = act_as(network.peers["kay"]).share("The user's rule.").ids
    with pytest.raises(HumanNeededError):
        _USER_ACTIONS[action](act_as(network.peers["kay"], "claude"), insight_id)


@pytest.mark.integration
def test_user_and_agent_share_one_task_list_and_other_peers_see_the_actor(tmp_path: Path) -> None:
    """SESS-60."""
    cli = peer_cli.make_network(tmp_path)
    cli.add_steward_mailbox()
    cli("squad", "add", "dev", "kay", "core")
    cli("tick", "--all")
    submit = ("do", "--on", "core", "--json", "sleep 1 hour")
    users, agents = cli(*submit).json["id"], cli(*submit, "--as", "claude").json["id"]
    with Peer.open(home=str(cli.home)) as kay, pytest.raises(HumanNeededError):
        submit_command(
            act_as(kay.local, "claude").local, homes.get_task(kay.local, users), "accept"
        )
    cli("task", "tell", agents, "Hurry.", "--as", "codex")
    for task_id in (users, agents):
        cli("task", "cancel", task_id, "--as", "codex", code=4)  # core has not ticked yet.
    for name in ("core", "kay"):
        cli("tick", "--as", name)
    for name in ("core", "kay", "claude"):
        tasks = cli("task", "list", "--all", "--json", "--as", name).json
        assert {task["id"]: task["submitted_by"] for task in tasks} == {
            users: "kay",
            agents: "kay/claude",
        }
        task = cli("task", "show", agents, "--json", "--as", name).json
        assert [note["from"] for note in task["notes"]] == ["kay/codex"]
        assert "kay/codex" in task["reason"]
