"""No text in any field of the core's wire types leaves a machine against the policy's table."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product
from pathlib import Path

import pytest

from peer import Peer, Turn
from peer.agents.definition.config import load_agent_config, save_agent_config
from peer.agents.turn import run_turn_in_process
from peer.trust.governance.muting import set_muted
from peer.trust.policy import Party, classify
from soma_protocol.messages import BODY_TYPES_BY_KIND
from soma_protocol.records import replace
from soma_protocol.signing import Signer
from tests.support.agents.office import configure_agent
from tests.support.planting.documents import TOPIC
from tests.support.planting.trial import TRUSTED, Trial
from tests.support.planting.world import AGENT, USER, World, open_world


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    with open_world(tmp_path) as world:
        yield world


@pytest.mark.costly
@pytest.mark.parametrize(
    "party",
    [
        Party.GUEST,
        pytest.param(Party.LINKED, marks=pytest.mark.slow),
        pytest.param(Party.NON_MEMBER, marks=pytest.mark.slow),
        pytest.param(Party.UNKNOWN, marks=pytest.mark.slow),
    ],
    ids=lambda party: party.name,
)
def test_text_of_an_untrusted_party_reaches_no_exit(world: World, party: Party) -> None:
    if party is Party.UNKNOWN:
        world.authors[party] = world.authors[Party.TEAMMATE]
        for name in (USER, AGENT):
            set_muted(world.peers[name].home, world.authors[party].address)
    # Only a member's files are read, so a guest plants them and is then removed.
    trial = Trial(world, Party.GUEST if party is Party.NON_MEMBER else party)
    trial.plant_items(BODY_TYPES_BY_KIND)
    trial.plant_files()
    if party is Party.NON_MEMBER:
        guest = world.authors[Party.GUEST]
        world.sign_roster(world.members() | {guest.name: {guest.signer.key: "retired"}})
        world.sync(USER, AGENT)
        assert classify(world.user, guest.address) is party
    assert world.processes == []
    trial.exits.take_turn()
    trial.exits.run_commands()
    trial.exits.read_publications()
    assert {"peer inbox", "peer status show", "turn tool reply"} <= trial.exits.texts.keys()
    # The markers have arrived, and only the user can read them.
    shown = world.cli("inbox", "--as", USER, "--json", "--limit", "500").stdout
    assert trial.planters[0].plant("note", "text") in shown
    if party is Party.GUEST:
        assert {"ITEM-3", "HB-1", "RCPT-1"} <= world.quarantine_rules(USER)
        assert any(key.startswith("refused_page") for key in world.problem_keys(USER))
    assert trial.list_leaks() == []


@pytest.mark.costly
def test_text_of_a_trusted_party_arrives_but_not_at_the_host(world: World) -> None:
    trial = Trial(world, *TRUSTED)
    trial.plant_items(["note", "insight"])
    trial.plant_files(includes_invalid=False)
    trial.exits.take_turn(calls_tools=False)
    trial.exits.run_commands("inbox", "knowledge search", "message trace")
    trial.exits.read_publications()
    expected = {
        "turn": {"note text", "insight text", "heartbeat agent.role"},
        "peer inbox": {"note text", "note attachments.name"},
        "peer knowledge search": {"insight text", "answer text"},
    }
    assert "receipt progress.events.session" in trial.list_arrived(
        TRUSTED[-1], "peer message trace"
    )
    for party, exit_name in product(TRUSTED, expected):
        assert expected[exit_name] <= trial.list_arrived(party, exit_name)
    assert trial.list_leaks() == []


@pytest.mark.costly
def test_text_of_an_unaccepted_sandboxed_agent_reaches_no_turn(world: World) -> None:
    """CAUSE-21."""
    home = world.peers[AGENT].home
    with home.transaction():
        save_agent_config(home, replace(load_agent_config(home), accept_from=()))
    trial = Trial(world, Party.OWN_AGENT)
    trial.plant_items(BODY_TYPES_BY_KIND)
    trial.exits.take_turn()
    arrivals = {
        f"{marker.document} {marker.field}: {name}"
        for marker, exits in trial.find_arrivals().items()
        for name in exits
        if name.startswith("turn")
    }
    assert sorted(arrivals) == []


@pytest.mark.costly
def test_text_of_an_own_agent_reaches_no_turn_of_an_agent_with_an_unapproved_outlet(
    world: World,
) -> None:
    """CAUSE-22."""
    agent, author = world.peers[AGENT], world.authors[Party.OWN_AGENT]
    trial = Trial(world, Party.OWN_AGENT)
    configure_agent(author, read_folders=("/books",))
    options = {"command": "", "engines": ("ollama:m",), "exports_insights": True}
    with agent.home.transaction():
        save_agent_config(agent.home, replace(load_agent_config(agent.home), **options))
    world.send_on_current_share(USER, AGENT, "Ask the others.")
    world.tick_on_current_share(AGENT)
    questions: list[str] = []

    def ask(turn: Turn) -> None:
        questions.extend(turn.ask(to, f"Which {TOPIC}?") for to in (author.name, "all"))

    run_turn_in_process(agent, ask, Peer.from_local)
    assert len(questions) == 2
    for question_id in questions:
        trial.planters[0].send_items(["note", "answer"], question_id)
    trial.plant_items(BODY_TYPES_BY_KIND)
    trial.plant_files(includes_invalid=False)
    trial.exits.take_turn()
    arrivals = {
        f"{marker.document} {marker.field}"
        for marker, exits in trial.find_arrivals().items()
        if any(name.startswith("turn") for name in exits)
    }
    # No model writes these: the owner chooses the role, and the host the state.
    assert sorted(arrivals - {"heartbeat agent.role", "heartbeat agent.state"}) == []
    assert "heartbeat agent.role" in arrivals


@pytest.mark.costly
def test_text_under_a_stolen_key_reaches_no_exit_once_its_member_has_a_new_key(
    world: World,
) -> None:
    """SESS-6: the name is trusted now, but the key that signed the text is not."""
    trial = Trial(world, Party.GUEST)
    trial.plant_items(BODY_TYPES_BY_KIND)
    trial.plant_files()
    victim = world.authors[Party.GUEST]
    world.roles[victim.name] = world.roles[world.authors[Party.TEAMMATE].name]
    keys = world.members()
    keys[victim.name] = {victim.signer.key: "compromised", Signer(bytes(32)).key: "active"}
    world.sign_roster(keys)
    world.sync(USER, AGENT)
    assert classify(world.user, victim.address) is Party.TEAMMATE
    trial.exits.take_turn()
    trial.exits.run_commands()
    trial.exits.read_publications()
    # The last heartbeat stays until the new key writes one, which is a documented limit.
    assert {leak.split()[0] for leak in trial.list_leaks()} == {"heartbeat"}, "\n".join(
        trial.list_leaks()
    )
