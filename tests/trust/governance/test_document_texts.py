"""The encrypted goals, values, skills and reasons of steward documents."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import pytest

from peer.home.encryption.keyring import get_writing_key
from peer.membership.stewards import charters
from peer.membership.stewards.charter_toml import CharterDraft
from peer.membership.stewards.halts import sign_halt
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.file_encryption import make_cluster_key
from soma_protocol.governance import texts
from soma_protocol.governance.documents import Charter, Goal, Revocation, Rule, SquadSkill
from soma_protocol.records import replace
from tests.support.governance.steward_team import Team
from tests.support.network import Network, make_network

SECRET = "buy the rival"
GOAL = Goal(id="merger", text=SECRET)
RULE = Rule(effect="publish", verdict="forbidden")


def build_charter(network: Network, **sections: Any) -> Charter:
    base = charters.get_base_charter(network.signing, "*")
    return charters.build_next_charter(network.signing, "*", sections, base)


def is_disclosed(network: Network) -> bool:
    return any(SECRET.encode() in network.read_file(path) for path in network.list_files())


def is_in_folder(folder: Path) -> bool:
    return any(SECRET.encode() in file.read_bytes() for file in folder.rglob("*") if file.is_file())


def test_members_read_the_texts_and_the_host_does_not() -> None:
    """TEXT-1."""
    network = make_network()
    skill = SquadSkill(squad="dev", name="deal", text=SECRET)
    network.signing.sign(build_charter(network, goals=(GOAL,), values=(SECRET,), skills=(skill,)))
    sign_halt(network.signing, "*", SECRET)
    network.tick("core")
    authorization = get_authorization(network.peers["core"])
    [charter] = authorization.policy.charters
    assert (charter.goals, charter.values, charter.skills) == ((GOAL,), (SECRET,), (skill,))
    assert [halt.reason for halt in authorization.halts] == [SECRET]
    assert not is_disclosed(network)


def test_unfinished_rotation_refuses_a_goal_but_signs_a_halt_without_its_reason() -> None:
    """TEXT-1."""
    network = make_network()
    key = network.peers["scout"].signer.key
    revocation = Revocation(network=network.network, scope="*", key=key, at=network.clock.wall)
    network.signing.place(network.signing.sign_unpublished(revocation))
    with pytest.raises(HumanNeededError):
        charters.add_goal(network.signing, "*", GOAL.id, GOAL.text)
    sign_halt(network.signing, "*", SECRET)
    network.tick("core")
    assert [halt.reason for halt in get_authorization(network.peers["core"]).halts] == [""]
    assert not is_disclosed(network)


@pytest.mark.parametrize("goals", [(GOAL,), (GOAL, GOAL), (Goal(id="NO WORD", text=""),)])
def test_policy_applies_although_the_texts_are_unreadable_or_invalid(
    goals: tuple[Goal, ...],
) -> None:
    """TEXT-2."""
    network = make_network()
    network.tick("core")
    core = network.peers["core"]
    key = make_cluster_key(bytes(32)) if goals == (GOAL,) else get_writing_key(core)
    assert key is not None
    body = texts.encrypt_texts(build_charter(network, goals=goals, policy=(RULE,)), key)
    network.signing.place(network.signing.sign_unpublished(body))
    network.tick("core")
    policy = get_authorization(core).policy
    assert (policy.evaluate("publish", "note").verdict, policy.goals) == ("forbidden", ())
    with pytest.raises(UsageError):
        charters.add_goal(network.signing, "*", "other", "This would drop the unread goals.")
    charters.sign_draft(network.signing, "*", CharterDraft(goals=(GOAL,)))
    network.tick("core")
    assert get_authorization(core).policy.goals == (GOAL,)


def test_document_key_fits_no_other_scope_or_document() -> None:
    """TEXT-3."""
    cluster_key = make_cluster_key(bytes(32))
    find_key = {cluster_key.id: cluster_key}.get
    body = texts.encrypt_texts(
        Charter(network="0" * 64, scope="lab", version=1, at=0, goals=(GOAL,)), cluster_key
    )
    assert texts.unwrap_key(body, find_key) is not None
    assert texts.unwrap_key(replace(body, scope="plant"), find_key) is None
    forged = texts.wrap_key(body, make_cluster_key(b"x" * 32), cluster_key)
    assert texts.unwrap_key(body, find_key, forged) is None


@pytest.mark.integration
def test_another_cluster_gets_the_keys_of_only_the_documents_that_apply_to_it(
    tmp_path: Path,
) -> None:
    """TEXT-3."""
    team = Team(tmp_path)
    plant = tmp_path / "plant"
    team.run("kay", "charter goal add first", SECRET)
    team.run("kay", "network create --cluster plant --parent", team.net, str(plant))
    joined = team.run("far", "join --json --name crane", str(plant)).json
    team.run(
        "kay", "member admit crane --network", str(plant), "--fingerprint", joined["fingerprint"]
    )

    def list_goals() -> list[str]:
        team.run("far", "tick")
        return [goal["id"] for goal in team.show("far")["goals"]]

    assert list_goals() == ["first"]
    team.run("kay", "charter goal add second", SECRET, "--network", team.net)
    team.run("kay", "charter goal add local --scope lab", SECRET, "--network", team.net)
    for file in Path(team.net).glob("charter/*.charter.*"):
        shutil.copy(file, plant / "charter")
    team.run("kay", "tick --all")
    for file in plant.glob("charter/*.key"):
        file.write_bytes(file.read_bytes()[:-4] + b"junk")
    assert list_goals() == []
    team.run("kay", "tick --all")
    assert list_goals() == ["first", "second"]
    assert not is_in_folder(plant)
