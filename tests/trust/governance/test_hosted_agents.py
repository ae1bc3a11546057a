"""The admission, the trust and the revocation of agents on several machines."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from peer.bus.delivery.card import publish_card
from peer.home import keys
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import list_own_machines
from soma_protocol.governance.documents import Member, MemberKey, Roster
from tests.support.agent_machines import Machine, create_laptop


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return create_laptop(tmp_path, monkeypatch)


def add_and_admit(laptop: Machine, machine: Machine, name: str) -> None:
    """Add an agent on a machine, and run the command that it prints on the laptop."""
    laptop(*shlex.split(machine.add_agent(name)["admit_command"])[1:])


def list_active_members(laptop: Machine) -> list[str]:
    laptop("tick")
    with laptop.open("kay") as kay:
        roster = get_authorization(kay).roster
    assert roster is not None
    return [member.name for member in roster.members if member.active]


@pytest.mark.costly
def test_agent_of_the_second_machine_needs_one_command(
    laptop: Machine,
) -> None:
    """CARD-6, HOSTED-1."""
    server = laptop.invite("server", "--mine")
    added = server.add_agent("backup")
    assert not added["admitted"]
    server("tick")
    laptop("tick")
    assert f"peer approve {added['approval']}" in laptop("status", "attention", "--json").stdout
    assert laptop("member", "admit", "backup", "--json").json["host"] == "server"
    laptop("send", "backup", "Hello.")
    assert server.take_turn("backup") == ["Hello."]
    laptop("tick")
    with laptop.open("kay") as kay:
        assert list_own_machines(kay) == ["server"]


@pytest.mark.costly
def test_agents_have_the_trust_of_their_hosts(laptop: Machine) -> None:
    """HOSTED-1."""
    server = laptop.invite("server", "--mine")
    colleague = laptop.invite("colleague", "--squad", "dev")
    guest = laptop.invite("guest")
    laptop.add_agent("research")
    add_and_admit(laptop, server, "backup")
    add_and_admit(laptop, colleague, "reviewer")
    guest.add_agent("stranger")
    laptop("member", "admit", "stranger", code=6)  # Only the steward's own machines suffice.
    add_and_admit(laptop, guest, "stranger")
    team = ["kay", "server", "backup", "research", "colleague", "reviewer"]
    everyone = [*team, "guest", "stranger"]
    assert laptop.list_trusted("kay", *everyone) == team
    assert laptop.list_trusted("research", *everyone) == team
    assert server.list_trusted("backup", *everyone) == team[:4]
    assert guest.list_trusted("stranger", *everyone) == ["guest", "stranger"]


@pytest.mark.costly
@pytest.mark.parametrize("claimed_host", ["kay", "research", "nobody", "forger"])
def test_false_claim_to_be_an_agent_is_not_admitted(laptop: Machine, claimed_host: str) -> None:
    """CARD-6."""
    laptop.add_agent("research")
    other = Machine(laptop.base.parent)
    fingerprint = other("join", str(laptop.share), "--name", "forger", "--json").json["fingerprint"]
    with other.open("forger") as forger:
        # An agent's signature is genuine, but only a machine may vouch.
        agent_key = keys.load_key(str(laptop.get_peer_dir("research")))
        host = (claimed_host, agent_key if claimed_host == "research" else forger.signer)
        publish_card(forger.identity, forger.share, forger.signer, forger.clock, None, host)
    assert "has added the agent" not in laptop("status", "attention", "--json").stdout
    laptop("member", "admit", "forger", code=6)
    laptop("member", "admit", "forger", "--fingerprint", fingerprint, code=6)
    assert list_active_members(laptop) == ["kay", "research"]


@pytest.mark.costly
def test_revoking_a_machine_revokes_its_agents(laptop: Machine) -> None:
    """HOSTED-1."""
    server = laptop.invite("server", "--mine")
    laptop.add_agent("research")
    add_and_admit(laptop, server, "backup")
    server.add_agent("late")
    assert laptop("member", "revoke", "server", "--json").json["agents"] == ["backup"]
    laptop("member", "admit", "late", code=6)
    assert list_active_members(laptop) == ["kay", "research"]


@pytest.mark.costly
@pytest.mark.parametrize(
    ("option", "survivors"), [("--reuse", []), ("--compromised", []), ("--rekey", ["backup"])]
)
def test_agents_survive_only_a_harmless_change_of_their_hosts_key(
    laptop: Machine, option: str, survivors: list[str]
) -> None:
    """HOSTED-1."""
    add_and_admit(laptop, laptop.invite("server", "--mine"), "backup")
    other = Machine(laptop.base.parent)
    joined = other("join", str(laptop.share), "--name", "server", "--rekey", "--json").json
    laptop("member", "admit", "server", option, "--fingerprint", joined["fingerprint"])
    assert list_active_members(laptop) == [*survivors, "kay", "server"]


@pytest.mark.costly
def test_agent_is_not_trusted_once_its_host_is_no_member(laptop: Machine) -> None:
    """HOSTED-1."""
    laptop.add_agent("research")
    with laptop.open("kay") as kay:
        key = kay.signer.key
    # An earlier release revokes only the host.
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("peer.interfaces.operations.member.revoke.list_hosted_agents", lambda *_: [])
        laptop.add_agent("writing")
        laptop("member", "revoke", "--", key)
    assert laptop.list_trusted("writing", "research", "kay") == []


def test_roster_gives_an_agent_neither_squads_nor_agents() -> None:
    """HOSTED-1."""
    active = (MemberKey(key="key"),)
    agent = Member(name="a", keys=active, roles=("squad/dev", "agent/c"))
    nested = Member(name="b", keys=active, roles=("agent/a",))
    host = Member(name="c", keys=active)
    roster = Roster(network="", cluster="lab", version=1, at=0, members=(agent, nested, host))
    assert agent.squads == ()
    assert [roster.find_machine(member) for member in roster.members] == [host, None, host]


@pytest.mark.costly
def test_second_machine_removes_an_agent_and_adds_its_name_again(laptop: Machine) -> None:
    server = laptop.invite("server", "--mine")
    server.add_agent("backup")
    assert server("agent", "remove", "backup", "--json").json["revoke_command"] is None
    assert laptop("network", "show", "--json").json["waiting"] == []

    add_and_admit(laptop, server, "backup")
    laptop.add_agent("backup", code=2)
    laptop("agent", "remove", "backup", code=3)
    removed = server("agent", "remove", "backup", "--json").json
    assert removed["revoke_command"] == "peer member revoke backup"
    assert server("agent", "list", "--json").json == []
    laptop("tick")
    assert laptop("agent", "list", "--json").json == []
    add_and_admit(laptop, server, "backup")
    laptop("send", "backup", "Hello.")
    assert server.take_turn("backup") == ["Hello."]


@pytest.mark.costly
def test_halt_without_a_stewards_key_points_to_pausing_the_agents(laptop: Machine) -> None:
    server = laptop.invite("server", "--mine")
    assert "`peer agent pause --all`" in server("halt", code=3).stderr
