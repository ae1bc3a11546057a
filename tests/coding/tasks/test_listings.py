"""Each of a user's machines shows the tasks of the others."""

from __future__ import annotations

import json
from contextlib import closing

import pytest

from peer.agents.requests.board import find_request, load_board
from peer.agents.requests.listings import KEEP_DAYS
from peer.bus.delivery import write_heartbeat
from peer.coding.tasks.dispatch import launcher
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.operations.task import list_tasks
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.turns.tasks import add_task as add_agent_task
from peer.coding.tasks.worker.loop import run_slot, run_worker
from peer.interfaces.request_commands import run_requests_command
from peer.interfaces.views.action_items import list_action_items
from soma_protocol.encrypted_fields import encrypt_heartbeat
from soma_protocol.errors import NotFoundError
from soma_protocol.messages import ListedTask, Listing
from soma_protocol.records import replace
from tests.support.agent_machines import create_laptop
from tests.support.agents.agency import Agency
from tests.support.homes import tasks as homes
from tests.support.network import Network
from tests.support.tasks.commands import accept_result, answer_question, cancel_task
from tests.support.tasks.network import make_squad_network, run_ready_tasks
from tests.support.tasks.night import ALL, SERVERS, night
from tests.support.tasks.submit import add_task

__all__ = ["night"]
MINUTE = 1 / 60


def list_rows(peer, **options):
    return [(row.title, row.state) for row in load_board(peer, **options).requests]


def add_local(peer, text, **options):
    return add_task(peer, text, options=TaskOptions(on=peer.name, **options))


def make_pair(network):
    """Make scout a machine of kay. core belongs to another user."""
    network.roles = {"kay": ("owner", "squad/kay"), "scout": ("squad/kay",)}
    network.sign_roster(network.members())
    network.run_rounds(2)
    return network


def test_task_is_followed_on_the_other_machines_until_it_is_merged(night):
    """BOARD-1, BOARD-3."""
    laptop, server = night["kay"], night["scout"]
    night.configure("kay", "webhook")
    night.run(*ALL)
    task = add_local(server, "Raise the price.\n\nIt is in price.txt.")
    night.run("scout", "kay", minutes=1)
    assert list_rows(laptop) == [("Raise the price.", "queued")]

    night.running = "scout"
    run_slot(server, 0, lambda *_: AttemptOutcome(question="To which price?"))
    night.run(*ALL)
    row = find_request(laptop, task.id[:6])
    assert (row.kind, row.holder, row.state, row.needs) == ("task", "scout", "waiting", "answer")
    [item] = (item for item in list_action_items(laptop) if item.needs_user)
    assert item.text == f"task {task.id[:8]} on scout needs your answer: Raise the price."
    assert night.list_senders(task.id[:8]) == ["scout"]
    assert f"{task.id[:8]} waiting · task on scout" in run_requests_command(laptop, "")
    listed = list_tasks.run(laptop, {})
    assert "Raise the price." in "\n".join(listed.lines)
    assert [each["id"] for each in listed.to_json()] == [task.id]

    homes.update_task(server, task, state="done")
    homes.update_task_code(server, task, landed=("a" * 40,))
    homes.set_task_options(server, task, check="true")
    night.run("scout", "kay", minutes=1)
    assert list_rows(laptop) == [("Raise the price.", "waiting")]
    assert " on scout" in find_request(laptop, task.id).reason

    homes.update_task_code(server, task, landed=("a" * 40,), merged=True)
    night.run("scout", "kay", minutes=1)
    assert list_rows(laptop) == []
    assert list_rows(laptop, include_finished=True) == [("Raise the price.", "done")]
    assert not any(item.needs_user for item in list_action_items(laptop))


def test_task_list_selects_the_tasks_of_other_machines_by_label(night):
    night.run(*ALL)
    task = add_local(night["scout"], "Explain the price.", labels=("docs",))
    add_local(night["scout"], "Raise the price.")
    night.run("scout", "kay", minutes=1)
    listed = list_tasks(night["kay"], label="docs")
    assert [(each.id, each.text) for each in listed] == [(task.id, "Explain the price.")]


def test_coordinator_lists_a_task_while_its_holder_sleeps_and_the_newer_version_stays(night):
    """BOARD-2."""
    task = night.submit(on="scout", review=True)
    night.run(*SERVERS, work=True)
    assert find_request(night["core"], task.id).needs == "review"
    assert find_request(night["core"], task.id).holder == "kay"

    stale = ListedTask(holder="kay", version=0, created_at=1, updated_at=1)
    night.network.send("kay", "core", Listing(request=task.id, state="queued", text="", task=stale))
    night.run("core", minutes=1)
    assert find_request(night["core"], task.id).needs == "review"

    night.run(*ALL)
    accept_result(night["kay"], task.id)
    night.run(*ALL)
    assert [list_rows(night[name]) for name in ALL] == [[], [], []]


def test_row_of_a_silent_machine_shows_its_age_and_is_dropped_with_a_lost_home(night):
    """BOARD-3."""
    task = add_local(night["scout"], "Count.")
    backup = night.network.backup("core")
    add_local(night["core"], "Forgotten.")
    night.run(*ALL)
    assert find_request(night["kay"], task.id).as_of is None
    night.network.restart("core", backup)
    night.network.repair("core")
    night.run("kay", "core", minutes=30)
    assert list_rows(night["kay"]) == [("Count.", "queued")]
    assert "- as of " in run_requests_command(night["kay"], "")


@pytest.mark.parametrize("days", [7, 2 * KEEP_DAYS + 5])
def test_machine_that_was_off_catches_up_and_old_listings_are_pruned(days):
    """BOARD-1, BOARD-4."""
    network = make_pair(make_squad_network())
    laptop, server = network.peers["kay"], network.peers["scout"]
    first = add_local(server, "First.", every="0 0 29 2 *")
    network.run_rounds(2)
    cancel_task(server, first.id)
    add_local(server, "Second.", every="0 0 29 2 *")
    network.run_rounds(days, hours=24, only=["scout"])
    assert not any("_messages" in key for key in network.problem_keys("scout"))
    network.run_rounds(4, hours=MINUTE)
    assert list_rows(laptop) == [("Second.", "waiting")]
    assert find_request(laptop, first.id).state == "cancelled"
    network.run_rounds(KEEP_DAYS + 2, hours=24)
    assert list_rows(laptop, include_finished=True) == [("Second.", "waiting")]


def test_new_machine_gets_one_page_and_idle_ticks_write_nothing():
    """BOARD-1."""
    network = make_squad_network()
    server = network.peers["scout"]
    add_local(server, "Quick.")
    run_ready_tasks(server)
    for number in range(20):
        add_local(server, f"Task {number}.", every="0 0 29 2 *")
    network.run_rounds(2)
    assert list_rows(network.peers["kay"], include_finished=True) == []
    network.roles = {"kay": ("owner", "squad/kay"), "scout": ("squad/kay",)}
    network.sign_roster(network.members())
    network.tick("scout")
    assert network.count_open_pages("scout", "kay") == 1
    assert network.run_until_idle()
    assert len(list_rows(network.peers["kay"], include_finished=True)) == 21
    assert network.record_round_writes() == []


def test_idle_tick_and_lists_read_no_finished_task():
    network = make_pair(make_squad_network())
    laptop, server = network.peers["kay"], network.peers["scout"]

    def tick_and_list():
        homes.update_task(laptop, scheduled, reason="")  # This empties the cache of queries.
        network.tick("kay")
        list_tasks.run(laptop, {})
        load_board(laptop)

    def count_steps_after(count):
        for peer, other in ((laptop, server), (server, laptop)):
            for number in range(count):
                coordinator = other.address if number % 2 else ""
                task = add_local(peer, "Quick.")
                homes.update_task(peer, task, state="done", coordinator=coordinator)
        network.run_rounds(6)
        return homes.count_query_steps(laptop, tick_and_list)

    scheduled = add_local(laptop, "Later.", every="0 0 29 2 *")
    few = count_steps_after(2)
    assert count_steps_after(100) < few + 100


def test_failure_with_control_characters_is_listed(night):
    task = add_local(night["scout"], "Paint \x1b[31mred.")
    homes.update_task(night["scout"], task, state="failed", reason="\x1b[31mno\x00 paint")
    night.run(*ALL, minutes=2)
    assert find_request(night["kay"], task.id).needs == "repair"


def test_other_users_get_no_listing_and_cannot_plant_one():
    """BOARD-1."""
    network = make_pair(make_squad_network())
    task = add_local(network.peers["scout"], "Mine.", every="0 0 29 2 *")
    network.run_rounds(2)
    assert homes.list_received(network.peers["core"], "listing") == []
    for task_id, holder in ((task.id, "scout"), ("a" * 26, "core")):
        forged = ListedTask(holder=holder, version=1 << 40, created_at=1, updated_at=1)
        network.send("core", "kay", Listing(request=task_id, state="failed", text="", task=forged))
    network.run_rounds(2)
    assert list_rows(network.peers["kay"]) == [("Mine.", "waiting")]
    with pytest.raises(NotFoundError):
        find_request(network.peers["core"], task.id)


def test_private_title_stays_out_of_an_unencrypted_folder():
    """BOARD-4."""
    network = Network(("kay", "scout"), encrypted=False)
    network.sign_charter()
    make_pair(network)
    for text, is_private in (("Dismiss Bob.", True), ("Fix the footer.", False)):
        options = TaskOptions(private=is_private)
        task_id = "ab"[is_private] * 26
        homes.add_task(network.peers["scout"], task_id, text, network.clock.wall_ms(), options)
    network.tick("scout")
    files = b"".join(map(network.read_file, network.list_files()))
    assert b"Fix the footer." in files
    assert b"Dismiss" not in files
    network.tick("kay")
    assert find_request(network.peers["kay"], "b" * 26).state == "queued"


def test_machine_that_sends_no_listings_is_named_as_a_gap(monkeypatch):
    """BOARD-3, FORMAT-310."""
    network = make_pair(make_squad_network())
    assert load_board(network.peers["kay"]).gaps == []
    with monkeypatch.context() as patch:
        old = lambda beat, key: encrypt_heartbeat(replace(beat, lists_tasks=None), key)  # noqa: E731
        patch.setattr(write_heartbeat, "encrypt_heartbeat", old)
        network.run_rounds(2)
    [gap] = load_board(network.peers["kay"]).gaps
    assert "tasks of scout are missing" in gap
    assert gap in json.dumps(list(list_tasks.run(network.peers["kay"], {}).warnings))
    network.run_rounds(2)
    assert load_board(network.peers["kay"]).gaps == []


def test_stalled_task_is_not_listed_again_as_the_silence_grows(night):
    """BOARD-1."""
    task = night.submit(on="scout")
    night.run("kay", minutes=40)
    assert "stalled" in find_request(night["kay"], task.id).reason
    count = len(homes.list_written(night["kay"], "listing"))
    night.run("kay", minutes=5)
    assert len(homes.list_written(night["kay"], "listing")) == count


def test_answered_task_needs_nothing_while_its_coordinator_has_yet_to_confirm(night):
    task = night.submit(on="scout")
    night.ask()
    night.run("kay")
    answer_question(night["kay"], task.id, "Vermilion.")
    row = find_request(night["kay"], task.id)
    assert (row.needs, row.reason) == (None, "scout has yet to confirm `answer`")


@pytest.mark.integration
def test_laptop_shows_the_task_of_a_servers_agent_under_its_request(tmp_path, monkeypatch):
    """BOARD-1, BOARD-3."""
    with closing(Agency(create_laptop(tmp_path, monkeypatch))) as agency:
        monkeypatch.setattr(launcher, "start_worker", lambda *_, **__: None)
        server, laptop = agency.peers["server"], agency.machines["kay"]
        ids: list[str] = []

        def delegate(turn):
            if not ids:
                ids.append(add_agent_task(turn.peer.local, "echo Raise the price.").id)

        agency.functions["ops"] = delegate
        sent = laptop("send", "ops", "Change the price.", "--kind", "question", "--json").json
        agency.run_until(lambda: ids)
        homes.update_task(server, homes.get_task(server, ids[0]), state="review")
        agency.run(3)
        rows = {row["id"]: row for row in laptop("request", "list", "--json").json}
        assert (rows[ids[0]]["kind"], rows[ids[0]]["parent"]) == ("task", sent["ids"][0])
        for command in ("task list", "status", "status report", f"request show {sent['ids'][0]}"):
            assert "Raise the price." in laptop(*command.split()).stdout
        trace = laptop("request", "show", sent["ids"][0]).stdout
        assert "needs you" in trace


def test_start_and_question_are_listed_elsewhere_before_the_holders_next_tick(night):
    """BOARD-1."""
    night.run(*ALL)
    task = add_local(night["scout"], "Raise the price.")
    night.running = "scout"

    def ask(*_):
        night.run("kay", minutes=1)
        night.running = "scout"
        return AttemptOutcome(question=f"Is it {find_request(night['kay'], task.id).state}?")

    run_worker(night["scout"], lambda _: ask)
    assert homes.get_task(night["scout"], task.id).question == "Is it running?"
    night.run("kay", minutes=1)
    assert find_request(night["kay"], task.id).needs == "answer"
