"""Tests of whole runs with key rotations and invitations, and of one without encryption."""

from __future__ import annotations

from dataclasses import replace

import pytest

from peer.membership.tickets import build_request
from soma_protocol import DAY_MS
from tests.simulation.simulator import joiners, run
from tests.simulation.simulator.plan import CLUSTER, Plan
from tests.simulation.simulator.scenario import load_scenario
from tests.simulation.simulator.world import World


@pytest.mark.slow
@pytest.mark.parametrize("drive", ["direct", "git", "synced"])
def test_interrupted_rotations_and_racing_joins_leak_and_lose_nothing(drive: str) -> None:
    """CRYPT-4, KEY-5, KEY-6, TICKET-5."""
    result = run.run_simulation(Plan(replace(load_scenario("key-rotation"), drive=drive), 0))
    assert not result.violations
    assert {"revoke", "rotate"} <= {fault.fault for fault in result.injected_faults}
    assert result.totals["invited_members"]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["hostile-guest", "key-rotation"])
def test_unencrypted_network_withstands_the_same_faults(name: str) -> None:
    result = run.run_simulation(Plan(replace(load_scenario(name), encrypted=False), 1, ticks=16))
    assert not result.violations
    assert "rotate" not in {fault.fault for fault in result.injected_faults}


@pytest.mark.slow
@pytest.mark.parametrize("absorbs_first", [False, True])
def test_second_joiner_of_a_cloned_admitter_reads_nothing_new(absorbs_first: bool) -> None:
    """Each copy admits another machine in a partition, and the steward sees only one (KEY-6)."""
    world = World(Plan(load_scenario("key-rotation"), 1, peers=3, ticks=1), CLUSTER)
    run._create_networks({CLUSTER: world})
    run._run_round(world, 0, {})
    admitter, witness = world.instances["core"], world.instances["scout"]
    code = world.steward.invite("guest", admitter.name, 30 * DAY_MS)
    assert code is not None
    clone = world.start_clone(admitter)
    first, second = (world.create_instance("guest", number) for number in range(2))
    world.drive.split([instance.view.owner for instance in (clone, second, witness)])
    for joiner, copy in ((first, admitter), (second, clone)):
        joiners.add_joiner(world, joiner, build_request(code, joiner.identity, joiner.signer))
        joiners.poll_admission(world, joiner)
        world.advance_time(60_000)
        world.tick(copy)
    world.tick(witness)
    assert len(world.ledger.admissions) == 2
    if absorbs_first:
        assert world.steward.invite("another", "librarian", DAY_MS)
    world.drive.heal_partition(world.make_rng("heal"))
    world.stop_clone(admitter.name)
    world.start_quiet_phase()
    for number in range(1, 5):
        run._run_round(world, number, {})
    assert not world.escrow.can_open(second.signer.key, world.escrow.list_cluster_keys()[-1].id)
    assert b'"encrypted"' in world.drive.list_files()["peers/scout/heartbeat.json"]
