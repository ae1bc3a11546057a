"""Tasks on pool workers, which have no cluster key and do not stay."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from peer.agents.spending import collect_usage
from peer.bus.delivery.spending import list_usage_by_member
from peer.bus.mail.knowledge_bodies import build_insight
from peer.bus.mail.send import send_items
from peer.bus.mail.updates import send_update
from peer.coding.pools.insights import select_pool_insights
from peer.coding.pools.pool_worker import check_lease, leave_pool
from peer.coding.pools.views import list_pools
from peer.coding.tasks.dispatch.capacity import get_local_capacity
from peer.coding.tasks.dispatch.eligibility import is_eligible_worker
from peer.coding.tasks.lifecycle.context_files import collect_context_files
from peer.coding.tasks.lifecycle.leases import get_advertised_capacity
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.policy.blockers import find_work_blocker
from peer.coding.tasks.policy.notifiers import choose_notifiers
from peer.coding.tasks.policy.permissions import list_shared_squads
from peer.coding.tasks.progress.assess import assess_progress
from peer.coding.tasks.replication.takeover import move_tasks
from peer.coding.tasks.repository.network_access import find_access_blocker
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission.commands import submit_command
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.submission.submit import submit_tasks
from peer.coding.tasks.transfer.usage import list_usage_records
from peer.coding.tasks.wire.task_messages import Assigner, TaskEvent
from peer.coding.tasks.worker.loop import run_slot
from peer.home.config import settings
from peer.home.encryption.keyring import find_cluster_key, get_writing_key
from peer.home.local_peer import LocalPeer
from peer.home.processes.departure import DEPARTURE_REASON
from peer.interfaces.operations.member.list import show_members
from peer.membership.stewards.halts import sign_halt
from peer.membership.stewards.squads import update_squad
from peer.membership.stewards.tickets import cancel_ticket
from peer.trust.policy import list_own_machines
from soma_protocol.records import replace
from soma_registry.layout import heartbeat_path
from tests.support.homes import tasks as homes
from tests.support.pools import add_worker, create_own_pool, create_test_pool, request_lease
from tests.support.tasks.network import STUB_ENGINE_SETTINGS, make_squad_network, run_ready_tasks
from tests.support.tasks.squad import STANDBYS, WORKERS, Squad
from tests.support.tasks.submit import add_task

MEMBERS = ("core", *WORKERS)


class PoolSquad(Squad):
    """A squad in which only pool workers have the engine that its tasks name."""

    def __init__(self) -> None:
        super().__init__()
        self.token = create_test_pool(self.network, "dev")
        self.tick(*MEMBERS)

    def add_worker(self) -> LocalPeer:
        worker = add_worker(self.network, self.token)
        values = {"engines.pooled": "true", "work.normal": "pooled", "work.sandbox": "off"}
        worker.settings = settings.build_settings(STUB_ENGINE_SETTINGS | values)
        self.tick(worker.name, *MEMBERS, minutes=2)
        return worker

    def assign(self, worker: LocalPeer, **options: Any) -> Task:
        task = self.submit("paint", engine="pooled", **options)
        self.tick(*MEMBERS, worker.name, minutes=3)
        assert self.get(task).assignee == worker.address
        return task


@pytest.fixture
def pool() -> PoolSquad:
    return PoolSquad()


@pytest.mark.costly
def test_members_read_a_workers_capacity_but_the_folder_and_other_workers_do_not(
    pool: PoolSquad,
) -> None:
    """POOL-20."""
    worker, other = pool.add_worker(), pool.add_worker()
    for reader in (*MEMBERS, other.name):
        capacity = get_advertised_capacity(homes.get_neighbours(pool[reader]).get(worker.name))
        assert ("pooled" in (capacity.engines or ())) == (reader in MEMBERS)
    assert b"pooled" not in worker.raw_share.read(heartbeat_path(worker.name), 2**16)


@pytest.mark.costly
def test_named_worker_runs_a_task_but_does_not_coordinate_it(pool: PoolSquad) -> None:
    """POOL-21."""
    worker = pool.add_worker()
    task = pool.assign(worker, on=worker.name, squad="")
    pool.work(*MEMBERS, worker.name, minutes=3)
    assert (pool.get(task).state, pool.list_coordinators(task)) == ("done", ["core"])


@pytest.mark.costly
def test_task_that_needs_approval_fails_instead_of_waiting_forever(pool: PoolSquad) -> None:
    """POOL-50."""
    worker = pool.add_worker()
    worker.settings = settings.build_settings({"work.shell": "yes"})
    task = add_task(pool["core"], "true", method="shell", options=TaskOptions(on=worker.name))
    pool.tick(*MEMBERS, worker.name, minutes=3)
    assert pool.get(task).state == "failed"
    assert "shell" not in get_local_capacity(worker).methods


@pytest.mark.costly
def test_workers_settings_decide_on_a_repositorys_hosts(pool: PoolSquad) -> None:
    """POOL-50."""
    worker = pool.add_worker()
    worker.settings = settings.build_settings({"work.hosts": "a.example.org"})

    def find_code(host: str, *ports: int) -> str | None:
        queue = Mock(state=Mock(config=Mock(hosts=(host,), ports=ports)))
        blocker = find_access_blocker(worker, queue)
        return blocker.reason_code if blocker else None

    assert find_code("a.example.org") is None
    assert find_code("b.example.org") == find_code("a.example.org", 5432) == ""


@pytest.mark.costly
def test_standby_uses_a_workers_result_after_a_failover(pool: PoolSquad) -> None:
    """POOL-21."""
    worker = pool.add_worker()
    task = pool.assign(worker)
    assert tuple(map(worker.short_name, pool.get(task).standbys)) == STANDBYS
    assert pool.work(*STANDBYS, worker.name, minutes=15) == ["paint"]
    assert pool.get(task, "first").state == "done"


@pytest.mark.costly
def test_worker_cannot_invent_usage_after_a_failover(pool: PoolSquad) -> None:
    """POOL-52."""
    worker, core = pool.add_worker(), pool["core"]
    task = pool.assign(worker)
    thief = pool.add_worker()
    forged = TaskEvent(
        task=task.id,
        term=2,
        attempt=1,
        action="result",
        text="forged",
        micro_usd=99,
        assigner=Assigner(core.address, 1),
    )
    with thief.home.transaction():
        send_update(thief, pool["first"].address, forged)
    assert pool.work(*STANDBYS, "core", thief.name, worker.name, minutes=15) == ["paint"]
    assert pool.get(task).result == "done"
    for name in ("first", "core"):
        records = list_usage_records(pool[name], pool.get(task, name))
        assert {record.worker for record in records} == {worker.address}


@pytest.mark.costly
def test_worker_cannot_replay_rejected_work_under_another_number(pool: PoolSquad) -> None:
    """POOL-52."""
    worker, core = pool.add_worker(), pool["core"]
    task = pool.assign(worker, review=True)
    pool.work(*MEMBERS, worker.name, minutes=3)
    submit_command(core, pool.get(task), "reject", "no")
    pool.tick(*MEMBERS, minutes=2)
    [task] = move_tasks(core, "scout", "core")
    pool.tick(worker.name, "core", minutes=2)
    assigner = Assigner(core.address, 1)
    forged = TaskEvent(task=task.id, term=task.term, attempt=9, action="result", assigner=assigner)
    with worker.home.transaction():
        send_update(worker, core.address, forged)
    pool.tick(worker.name, "core", minutes=2)
    assert pool.get(task).result is None


@pytest.mark.costly
def test_pool_reports_a_silent_coordinator_until_another_is_named(pool: PoolSquad) -> None:
    assert list_pools(pool["core"])[0]["problem"] is None
    worker = request_lease(pool.network, pool.token)
    pool.tick("core", *STANDBYS, minutes=15)
    assert check_lease(worker) == "waiting"
    assert list_pools(pool["core"])[0]["problem"]
    update_squad(pool.network.signing, "dev", ["first"], add=True, coordinator="first")
    pool.tick("core", *STANDBYS, minutes=2)
    assert check_lease(worker) == "admitted"
    assert list_pools(pool["core"])[0]["problem"] is None


@pytest.mark.costly
def test_member_list_has_one_row_for_a_pool(pool: PoolSquad) -> None:
    worker = pool.add_worker()
    rows: Any = show_members.run(pool["core"], {}).json
    [row] = [row for row in rows if "pool" in row]
    assert (row["name"], row["state"], row["pool"]["workers"]) == ("ci", "alive", [worker.name])


@pytest.mark.costly
@pytest.mark.parametrize("is_killed", [False, True])
def test_departed_worker_costs_no_attempt(pool: PoolSquad, is_killed: bool) -> None:
    """POOL-32."""
    worker = pool.add_worker()
    task = pool.assign(worker)
    if not is_killed:
        outcome = AttemptOutcome(error=f"{worker.name} {DEPARTURE_REASON}", retry_at_ms=0)
        run_slot(worker, 0, lambda peer, task: outcome)
        leave_pool(worker)
    assert pool.work(*MEMBERS, pool.add_worker().name, minutes=8) == ["paint"]
    task = pool.get(task)
    assert (task.state, task.failed_attempts, task.interruptions) == ("done", 0, is_killed)


@pytest.mark.costly
def test_task_does_not_return_to_a_worker_that_is_shutting_down(pool: PoolSquad) -> None:
    """POOL-32."""
    worker = pool.add_worker()
    task = pool.assign(worker)
    outcome = AttemptOutcome(error=f"{worker.name} {DEPARTURE_REASON}", retry_at_ms=0)
    run_slot(worker, 0, lambda peer, task: outcome)
    pool.tick(worker.name, *MEMBERS, minutes=3)
    assert (pool.get(task).state, pool.get(task).attempt) == ("open", 1)


@pytest.mark.costly
def test_result_and_cost_outlast_their_worker(pool: PoolSquad) -> None:
    """POOL-26, POOL-27."""
    worker, core = pool.add_worker(), pool["core"]
    task = pool.assign(worker)

    def spend(peer: LocalPeer, task: Task) -> AttemptOutcome:
        homes.set_run_usage(peer, homes.start_run(peer, task, "pooled", peer.clock.wall_ms()), 0, 7)
        return AttemptOutcome(result="done")

    run_slot(worker, 0, spend)
    leave_pool(worker)
    pool.tick(*MEMBERS, minutes=4)
    assert pool.get(task).state == "done"
    assert [usage.micro_usd for usage in list_usage_by_member(core, 0)["scout"]] == [7]
    assert sum(usage.micro_usd for row in collect_usage(core, 0) for usage in row.entries) == 7
    assert list_shared_squads(core, worker.address) == {"dev"}
    cancel_ticket(pool.network.signing, "ci")
    pool.tick("core")
    assert not list_shared_squads(core, worker.address)


@pytest.mark.costly
def test_worker_obeys_a_halt_whose_reason_it_cannot_read(pool: PoolSquad) -> None:
    worker = pool.add_worker()
    pool.assign(worker)
    sign_halt(pool.network.signing, "*", "maintenance")
    pool.tick(worker.name)
    assert find_work_blocker(worker)
    assert not run_ready_tasks(worker)


@pytest.mark.costly
def test_task_waits_for_an_empty_pool_and_says_so(pool: PoolSquad) -> None:
    for name in WORKERS:
        pool[name].settings = settings.build_settings(
            {"engines.mine": "missing-program", "work.normal": "mine"}
        )
    pool.tick(*MEMBERS, minutes=2)
    task = pool.submit("paint")
    pool.tick(*MEMBERS, minutes=3)
    progress = assess_progress(pool["core"], pool.get(task))
    assert (progress.state, progress.code) == ("stalled", "pool_empty")
    assert pool.work(*MEMBERS, pool.add_worker().name, minutes=3) == ["paint"]


@pytest.mark.costly
def test_task_may_name_an_engine_that_only_future_workers_offer(pool: PoolSquad) -> None:
    task = pool.submit("paint", engine="pooled")
    pool.tick(*MEMBERS, minutes=3)
    assert assess_progress(pool["core"], pool.get(task)).code == "pool_empty"
    assert pool.work(*MEMBERS, pool.add_worker().name, minutes=3) == ["paint"]


@pytest.mark.costly
def test_users_pool_is_the_default_except_for_private_content() -> None:
    """POOL-21, POOL-22."""
    network = make_squad_network()
    kay = network.peers["kay"]
    token = create_own_pool(network, "ci")
    network.tick("kay")
    prepared = prepare_tasks(kay, NewTask("paint"), "chat")
    assert (prepared.tasks[""].options.squad, len(prepared.warnings)) == ("", 1)
    worker = add_worker(network, token)
    worker.settings = kay.settings
    network.run_rounds(2, hours=1 / 60)
    [task] = submit_tasks(kay, prepare_tasks(kay, NewTask("paint"), "chat")).tasks
    network.run_rounds(2, hours=1 / 60)
    assert run_ready_tasks(worker) == ["paint"]
    assert not choose_notifiers(kay, "")
    assert not list_own_machines(kay)  # A handoff chooses among these.
    for options in (TaskOptions(send_copies=True), TaskOptions(private=True)):
        private = task._replace(options=replace(options, squad="kay"))
        assert not is_eligible_worker(kay, private, worker.address)
        prepared = prepare_tasks(kay, NewTask("paint", options=options), "chat")
        assert not prepared.tasks[""].options.is_remote


@pytest.mark.parametrize("has_agent", [True, False])
def test_submission_names_only_runners_that_are_ready(has_agent: bool) -> None:
    network = make_squad_network()
    kay = network.peers["kay"]
    create_own_pool(network, "empty")
    add_worker(network, create_own_pool(network, "ci")).settings = kay.settings
    if not has_agent:
        kay.settings = settings.build_settings({"work.normal": "absent", "work.sandbox": "off"})
    network.run_rounds(2, hours=1 / 60)
    runner = prepare_tasks(kay, NewTask("paint"), "chat").runners[""]
    assert runner == ("pool ci or this machine" if has_agent else "pool ci")


def test_new_token_does_not_vouch_for_the_workers_of_a_cancelled_one(pool: PoolSquad) -> None:
    """POOL-26."""
    thief, core = add_worker(pool.network, pool.token), pool["core"]
    cancel_ticket(pool.network.signing, "ci")
    worker = add_worker(pool.network, create_test_pool(pool.network, "dev"))
    pool.tick("core")
    assert list_shared_squads(core, worker.address) == {"dev"}
    assert not list_shared_squads(core, thief.address)


def test_dependent_task_carries_no_private_text_to_the_pool() -> None:
    """POOL-22."""
    network = make_squad_network()
    kay = network.peers["kay"]
    worker = add_worker(network, create_own_pool(network, "ci"))
    after = [
        add_task(kay, text, options=TaskOptions(squad="kay", private=text == "salaries")).id
        for text in ("salaries", "colours")
    ]
    task = add_task(kay, "paint", options=TaskOptions(squad="kay"), after=after)
    for assignee in (worker, kay):
        texts = str(collect_context_files(kay, task._replace(assignee=assignee.address)))
        assert ("colours" in texts, "salaries" in texts) == (True, assignee is kay)


@pytest.mark.costly
def test_worker_gets_neither_the_cluster_key_nor_direct_insights(pool: PoolSquad) -> None:
    """POOL-23."""
    worker, scout = pool.add_worker(), pool["scout"]
    for audience, colour in (("all", "green"), ("scout", "purple")):
        send_items(pool["core"], [audience], [build_insight(f"Paint fences {colour}.", (), 0.5)])
    task = pool.get(pool.assign(worker), "scout")._replace(text="paint fences")
    texts = str(select_pool_insights(scout, task, may_embed=False))
    assert ("green" in texts, "purple" in texts) == (True, False)
    key = get_writing_key(scout)
    assert key is not None
    assert find_cluster_key(worker, key.id) is None
