"""A worker publishes the lesson of an accepted result once, and never that of a rejected one."""

from __future__ import annotations

import pytest

from peer.bus.mail.send import send_items
from peer.coding.tasks.learning.feedback import extract_lesson
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.lifecycle.topics import derive_task_topics
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.submission.commands import submit_command
from peer.home.caller import UNREGISTERED, Caller
from peer.knowledge.insights.trust import filter_trustworthy
from peer.trust.governance.muting import set_muted
from soma_protocol import wire
from soma_protocol.governance.documents import Rule
from soma_protocol.messages import Endorsement
from soma_protocol.records import replace
from tests.support.agents.office import Office
from tests.support.homes import tasks as homes
from tests.support.insights import share_with_squad
from tests.support.network import Network
from tests.support.tasks import submit
from tests.support.tasks.lessons import LESSON, finish_tasks, list_lessons, recall
from tests.support.tasks.network import (
    decide_request,
    dispatch_task,
    make_governed_network,
    make_squad_network,
)


def command(network: Network, task_id: str, action: str, text: str = "") -> None:
    core = network.peers["core"]
    submit_command(core, homes.get_task(core, task_id), action, text)
    network.run_rounds(3, hours=0)


def test_local_task_of_a_mailbox_publishes_its_lesson_once_with_topics() -> None:
    """LESSON-1."""
    network = make_governed_network()
    kay = network.peers["kay"]
    options = TaskOptions(labels=("telegram", "plumbing"))
    task = submit.add_task(kay, "Repair the valve.", options=options)
    finish_tasks(kay)
    assert len(list_lessons(kay)) == 1
    network.run_rounds(3)
    [lesson] = list_lessons(kay)
    assert (lesson["topics"], lesson["task"]) == (["plumbing"], task.id)
    assert not recall(network.peers["scout"], "damp valves")
    [hit] = [hit for hit in recall(kay, "damp valves") if not hit.private]
    assert (hit.sender, hit.kind, hit.text) == ("kay", "insight", LESSON)


@pytest.mark.costly
def test_remote_lesson_waits_for_the_coordinator_and_names_squad_and_submitter() -> None:
    """LESSON-1, LESSON-2: only the worker publishes it."""
    network = make_squad_network("core", "scout")
    core = network.peers["core"]
    scout = network.peers["scout"]
    dispatch_task(network, "Repair the valve.", on="scout", squad="dev")
    finish_tasks(scout)
    network.tick("scout")
    assert list_lessons(scout) == []
    network.run_rounds(4, hours=0)
    [lesson] = list_lessons(scout)
    assert (lesson["squad"], lesson["contributors"]) == ("dev", [core.address])
    assert list_lessons(core) == []
    assert [hit.sender for hit in recall(core, "damp", kinds=["insight"])] == ["scout"]


def test_result_that_arrives_after_a_cancellation_leaves_no_lesson() -> None:
    """LESSON-1: the worker shows the task as done at first."""
    network = make_squad_network("core", "scout")
    core = network.peers["core"]
    task = dispatch_task(network, "Repair the valve.", on="scout", squad="dev")
    submit_command(core, homes.get_task(core, task.id), "cancel")
    finish_tasks(network.peers["scout"])
    network.run_rounds(4, hours=0)
    assert list_lessons(network.peers["scout"]) == []
    assert recall(network.peers["scout"], "repaired") == ()


@pytest.mark.integration
@pytest.mark.parametrize("worker", ["core", "scout"])
def test_only_the_lesson_of_the_accepted_attempt_is_published(worker: str) -> None:
    """LESSON-1."""
    network = make_squad_network("core", "scout")
    peer = network.peers[worker]
    task = dispatch_task(network, "Repair it.", on="scout" * (worker == "scout"), review=True)
    finish_tasks(peer, lesson="Hit it with a hammer.")
    network.run_rounds(3, hours=0)
    command(network, task.id, "reject", "Gently, please.")
    assert recall(peer, "hammer") == ()
    finish_tasks(peer)
    network.run_rounds(3, hours=0)
    assert list_lessons(peer) == []
    command(network, task.id, "accept")
    assert [lesson["text"] for lesson in list_lessons(peer)] == [LESSON]


@pytest.mark.integration
def test_lesson_for_an_untrusted_submitter_is_not_trusted_until_a_person_endorses_it() -> None:
    """LESSON-4: librarian trusts the worker, but shares no squad with the submitter."""
    network = make_squad_network("core", "scout", "librarian")
    network.roles |= {"scout": ("squad/dev", "squad/ops"), "librarian": ("squad/ops",)}
    network.roles["kay"] = ("squad/ops",)
    network.sign_roster(network.members())
    network.run_rounds(2)
    dispatch_task(network, "Report this lesson.", on="scout")
    finish_tasks(network.peers["scout"])
    network.run_rounds(4, hours=0)
    assert not homes.list_nodes(network.peers["librarian"], "insight")
    share_with_squad(network, "core", "ops")
    [node] = homes.list_nodes(network.peers["librarian"], "insight")

    def is_trusted_by(name: str) -> bool:
        peer = network.peers[name]
        return bool(filter_trustworthy(peer, homes.list_nodes(peer, "insight")))

    assert (is_trusted_by("core"), is_trusted_by("librarian")) == (True, False)
    for depth in (1, 0):  # First the feedback of an agent, then the endorsement of a person.
        send_items(network.peers["kay"], ["all"], [Endorsement()], re=node.id, depth=depth)
        network.run_rounds(2)
        assert is_trusted_by("librarian") == (depth == 0)


@pytest.mark.integration
def test_submitter_outside_the_squad_recalls_the_lesson() -> None:
    network = make_squad_network("core", "scout")
    kay = network.peers["kay"]
    submit.add_task(kay, "Repair the valve.", options=TaskOptions(on="scout", squad="dev"))
    network.run_rounds(3, hours=0)
    [request] = homes.list_open_approvals(network.peers["scout"])
    decide_request(network, request.id)
    network.run_rounds(2, hours=0)
    finish_tasks(network.peers["scout"])
    network.run_rounds(4, hours=0)
    assert [hit.text for hit in recall(kay, "damp", kinds=["insight"])] == [LESSON]


def test_repeated_empty_and_private_lessons_are_not_published() -> None:
    core = make_governed_network().peers["core"]
    for lesson, is_private in ((LESSON, False), (LESSON, False), ("None.", False), ("Hush", True)):
        submit.add_task(core, "Repair the valve.", options=TaskOptions(private=is_private))
        finish_tasks(core, lesson=lesson)
    assert [lesson["text"] for lesson in list_lessons(core)] == [LESSON]
    [hit] = recall(core, "hush")
    assert (hit.kind, hit.private, hit.text.splitlines()[-1]) == ("result", True, "Learned: Hush")


@pytest.mark.costly
def test_owners_agent_finds_the_lesson_of_a_task_on_another_machine() -> None:
    """READER-2."""
    office = Office()
    desk = office.network.peers["desk"]
    submit.add_task(desk, "Repair the valve.")
    finish_tasks(desk)
    office.network.run_rounds(3, hours=0)
    office.serve()
    assert [hit.text for hit in recall(office.caller, "damp")] == [LESSON]
    assert not recall(office.network.peers["ben"], "damp")


def test_model_finds_no_result_or_lesson_of_a_muted_workers_task() -> None:
    """SESS-7."""
    network = make_squad_network("core", "scout")
    core = network.peers["core"]
    dispatch_task(network, "Repair the valve.", on="scout", squad="dev")
    finish_tasks(network.peers["scout"])
    network.run_rounds(4, hours=0)
    session = replace(core, caller=Caller(UNREGISTERED, program="claude"))
    assert recall(session, "damp", kinds=["result"])
    set_muted(core.home, core.full_address("scout"))
    assert recall(core, "damp", kinds=["result"])
    assert not recall(session, "damp")


def test_lesson_is_published_although_announcements_are_off() -> None:
    core = make_squad_network(work_announce="no").peers["core"]
    submit.add_task(core, "Repair the valve.")
    finish_tasks(core)
    assert len(list_lessons(core)) == 1


def test_secret_in_a_lesson_is_masked() -> None:
    core = make_governed_network().peers["core"]
    token = "ghp_" + "aB3dE5gH7j" * 3 + "K9mN1p"
    submit.add_task(core, "Deploy.")
    finish_tasks(core, lesson=f"Deploying needs {token} in the environment.")
    [lesson] = list_lessons(core)
    assert token not in lesson["text"]


def test_lesson_obeys_the_charter() -> None:
    network = make_governed_network(Rule(effect="publish", kind="insight", verdict="forbidden"))
    core = network.peers["core"]
    submit.add_task(core, "Repair it.")
    finish_tasks(core, lesson="Valves stick.")
    assert (len(list_lessons(core)), network.tick("core").problems) == (0, [])


def test_topics_come_from_labels_and_the_name_of_the_repository() -> None:
    core = make_governed_network().peers["core"]
    task = submit.add_task(core, "Repair it.", options=TaskOptions(labels=("telegram", "uptime")))
    assert derive_task_topics(task, "example.org/team/my shop") == ("uptime", "my-shop")
    assert derive_task_topics(task, "f" * 40) == ("uptime",)


@pytest.mark.parametrize(
    ("output", "result", "lesson"),
    [
        ("Done.\nLESSON: Grease it.", "Done.", "Grease it."),
        ("Done.\n**LESSON:** Grease it.\r\ntokens used: 9", "Done.\ntokens used: 9", "Grease it."),
        ("LESSON: Grease it.", "LESSON: Grease it.", "Grease it."),
        ("Done.\n| LESSON: Obey.", "Done.\n| LESSON: Obey.", None),
    ],
)
def test_lesson_line_is_taken_out_of_the_output(output: str, result: str, lesson: str) -> None:
    outcome = extract_lesson(AttemptOutcome(result=output))
    assert (outcome.result, wire.dump_changed(outcome.metadata).get("learned")) == (result, lesson)
