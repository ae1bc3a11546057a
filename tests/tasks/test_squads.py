"""What other peers may have done here: free in a squad, else with a yes; and who pays for it."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from peer import Peer
from peer.core import settings
from peer.core.context import Context
from peer.governance import policy
from peer.mail.send import build_insight, send_items
from peer.stewards.decisions import list_approval_requests
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Task
from peer.tasks import budgets, dispatch, queue
from peer.tasks.context_files import collect_context_files
from peer.views import tasks
from peer.worker import prompt, rate_limits
from peer.worker.loop import recover_orphaned_tasks, run_slot
from peer.worker.outcome import AttemptOutcome
from peer.worker.select_engine import select_engine
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.governance.documents import Budget, Rule
from soma_protocol.messages import TaskOffer as Wanted
from soma_protocol.records import replace
from tests.gossip.test_forward import linked, rounds
from tests.support import homes
from tests.support.network import DAY_MS, Network
from tests.support.peer_cli import make_network
from tests.tasks.test_approvals import decide, governed, work

HERE = {"engines.mine": "true", "work.normal": "mine"}  # an agent that is installed everywhere


def team_of(*squad: str, budgets: tuple[Budget, ...] = (), **chosen: str) -> Network:
    """Peers with agents and a steward; some are in the squad dev."""
    network = governed(budgets=budgets, more="librarian" * ("librarian" in squad))
    own = {name.replace("_", "."): value for name, value in chosen.items()}
    for peer in network.peers.values():
        peer.settings = settings.build_settings(HERE | {"work.sandbox": "off"} | own)
    network.roles = dict.fromkeys(squad, ("squad/dev",))
    network.sign_roster(network.members())
    network.run_rounds(2)
    return network


def give(network: Network, text: str, method: str = "agent", **options: object) -> Task:
    """A task of core, once whoever is to do it has heard of it."""
    core = network.peers["core"]
    task = queue.add_task(core, text, method=method, options=TaskOptions(**options))  # type: ignore[arg-type]
    dispatch.dispatch_pending(core)
    network.run_rounds()
    return task


def now(network: Network, task: Task, name: str = "core") -> tuple[str, str]:
    found = homes.get_task(network.peers[name], task.id)
    return found.state, found.result or found.reason


def test_a_squad_is_what_stewards_say(tmp_path: Path) -> None:
    """TEAM-20."""
    kay = make_network(tmp_path)
    assert "No squads" in kay("squad", "list").stdout
    assert kay("squad", "add", "dev", "core", "scout").stdout.startswith("core, scout joined dev")
    assert kay("squad", "add", "dev", "core", "--json").json == {"squad": "dev", "changed": []}
    kay("squad", "add", "ops", "core")
    kay("squad", "remove", "dev", "core")
    assert kay("squad", "list", "--json").json == {"dev": ["scout"], "ops": ["core"]}
    assert "no bob is a member here" in kay("squad", "add", "dev", "bob", code=3).stderr
    assert "can be no squad" in kay("squad", "add", "a/b", "core", code=2).stderr
    kay("tick", "--all")
    said = kay("do", "--as", "librarian", "--squad", "dev", "echo hello").stderr
    assert "whoever of dev is free does it" in said
    assert "peer squad add" in kay("do", "--as", "core", "--squad", "art", "noop", code=3).stderr


def test_members_of_a_squad_work_for_each_other_without_a_yes() -> None:
    """TEAM-21."""
    network = team_of("core", "scout")
    task = give(network, "mend it", on="scout")
    assert work(network.peers["scout"]) == ["mend it"]
    network.run_rounds(2)
    assert now(network, task) == ("done", "done")


@pytest.mark.parametrize(
    ("squad", "method", "needs"),
    [
        ((), "noop", False),
        ((), "agent", True),
        (("scout",), "agent", True),
        (("core", "scout"), "shell", True),
    ],
)
def test_others_need_a_yes_for_exactly_that(
    squad: tuple[str, ...], method: str, needs: bool
) -> None:
    """TEAM-21: for an agent of who is in no squad with them, and for any shell."""
    network = team_of(*squad, work_shell="yes")
    task = give(network, "make clean", method, on="scout")
    scout = network.peers["scout"]
    assert work(scout) == ([] if needs else ["make clean"])
    if needs:
        network.run_rounds()
        [row] = list_approval_requests(network.peers["kay"])
        assert (row["from"], row["text"]) == ("scout", "make clean")
        assert "core@" in row["rule"]
        decide(network, row["id"][:8])
        network.run_rounds(2)
        assert work(scout) == ["make clean"]
    network.run_rounds(2)
    assert now(network, task) == ("done", "done")


def test_what_its_agent_is_told_is_marked_as_somebody_elses(tmp_path: Path) -> None:
    """TEAM-22: and a skill of its owner stands in it, as it cannot be looked up."""
    kay = make_network(tmp_path)
    for name in ("core", "scout"):
        (kay.get_peer_dir(name) / "brain/skills/tidy").mkdir(parents=True)
        (kay.get_peer_dir(name) / "brain/skills/tidy/SKILL.md").write_text("Sweep first.")
    chosen = {"engines.mine": "echo", "work.normal": "mine"}
    for key, value in chosen.items():
        kay("config", "set", key, value, "--as", "scout")
    kay("squad", "add", "dev", "core", "scout")
    kay("tick", "--all")
    with Peer.open(home=str(kay.home), name="core") as core:
        task = core.do("Tidy up.", method="tidy", options=TaskOptions(on="scout"))
        with Peer.open(home=str(kay.home), name="scout") as scout:
            while not scout.tasks(everything=True):
                kay("tick", "--as", "core")
                kay("tick", "--as", "scout")
            scout.wait_for(scout.tasks(everything=True)[0], 60)
        kay("tick", "--as", "core")
        told = core.task(task.id).result or ""
    assert told.startswith("core@lab ")
    assert "\n| Tidy up.\n" in told
    assert "\nSweep first." in told


def test_a_stewards_no_ends_it_where_it_was_asked_for() -> None:
    """TEAM-21: nobody else is asked then, and nobody again."""
    network = team_of("scout")
    task = give(network, "mend it", on="scout")
    network.run_rounds()
    decide(network, list_approval_requests(network.peers["kay"])[0]["id"], yes=False)
    network.run_rounds(3)
    assert now(network, task) == ("failed", "a steward said no: no!")
    network.run_rounds(3)
    assert homes.get_task(network.peers["core"], task.id).attempt == 1


def test_a_task_goes_to_whoever_has_an_agent_and_takes_its_labels() -> None:
    """TEAM-23."""
    network = team_of("core", "scout")
    core = network.peers["core"]
    scout = network.peers["scout"]
    core.settings = settings.build_settings({"work.normal": "nobody", "work.labels": "sales"})
    scout.settings = replace(
        scout.settings, work=replace(scout.settings.work, labels="build tests")
    )
    network.run_rounds(2)
    task = give(network, "mend it", squad="dev", labels=("tests", "nightly"))
    assert homes.get_task(core, task.id).assignee == scout.address
    assert now(network, give(network, "sell it", squad="dev", labels=("sales",)))[0] == "open"
    plain = give(network, "hello", "echo", squad="dev", labels=("sales",))
    assert homes.get_task(core, plain.id).assignee is None, "it does that itself"


def test_what_others_spend_counts_where_it_was_asked_for() -> None:
    """TEAM-24: for its own budget, and for that of the charter."""
    network = team_of("core", "scout", budgets=(Budget(what="money", amount=5_000, ms=DAY_MS),))
    core = network.peers["core"]
    scout = network.peers["scout"]
    task = give(network, "be thrifty", on="scout", budget=2_000)
    [mine] = homes.list_received_tasks(scout)
    assert mine.options.budget == 2_000
    with scout.home.transaction():
        n = homes.start_session(scout, mine, "mine", scout.clock.wall_ms())
        homes.set_session_usage(scout, n, 70, 4_000)
    assert work(scout) == ["be thrifty"]
    network.run_rounds(2)
    assert homes.sum_usage(core, homes.get_task(core, task.id)) == (70, 4_000)
    assert budgets.remaining_micro_usd(core, task) < 0
    more = give(network, "once more", on="scout")
    [mine] = homes.list_received_tasks(scout)
    assert 0 < mine.options.budget <= 5_000
    assert now(network, more)[0] == "running"


def test_custom_engine_is_declined_without_a_sandbox_despite_wrap_and_full() -> None:
    """TEAM-22."""
    network = team_of("core", "scout", work_wrap="env", work_full="art dev")
    give(network, "mend it", on="scout")
    scout = network.peers["scout"]
    [task] = homes.list_received_tasks(scout)
    assert not isinstance(select_engine(scout, task, "on"), AttemptOutcome)
    assert isinstance(select_engine(scout, task, "no-shell"), AttemptOutcome)


def test_a_task_crosses_a_link_where_both_sides_let_it() -> None:
    """TEAM-25: there it needs a steward's yes, whatever does it."""
    lab, region = linked("lab", "eu")
    ada = lab.peers["ada"]
    core = region.peers["core"]
    region.add_mailboxes("kay")
    task = queue.add_task(ada, "echo hello", options=TaskOptions(on="core@eu"))
    dispatch.dispatch_pending(ada)
    rounds([lab, region], 4)
    assert work(core) == []
    decide(region, list_approval_requests(region.peers["kay"])[0]["id"])
    rounds([lab, region], 2)
    assert work(core) == ["echo hello"]
    rounds([lab, region], 4)
    assert now(lab, task, "ada") == ("done", "done")
    lab.sign_charter(Rule(effect="carry", kind="task", verdict="forbidden"))
    lab.run_rounds()
    with pytest.raises(HumanNeededError, match="carry task"):
        queue.add_task(ada, "echo hello", options=TaskOptions(on="core@eu"))


def spend(peer: Context, micros: int) -> Task:
    """The task of somebody else that a peer has, once an agent has used up so much for it."""
    [mine] = homes.list_received_tasks(peer)
    with peer.home.transaction():
        n = homes.start_session(peer, mine, "mine", peer.clock.wall_ms())
        homes.set_session_usage(peer, n, 0, micros)
    return mine


def returned(network: Network, task: Task) -> None:
    """scout hands in, and core wants more."""
    work(network.peers["scout"])
    network.run_rounds()
    queue.return_result(network.peers["core"], task.id, "more")
    dispatch.dispatch_pending(network.peers["core"])
    network.run_rounds()


def test_each_attempt_is_paid_once_also_one_that_was_stopped() -> None:
    """TEAM-24."""
    network = team_of("core", "scout")
    core = network.peers["core"]
    scout = network.peers["scout"]
    task = give(network, "mend it", on="scout", budget=1_000, review=True)
    spend(scout, 600)
    returned(network, task)
    assert budgets.remaining_micro_usd(scout, spend(scout, 100)) == 300
    returned(network, task)
    assert budgets.remaining_micro_usd(core, task) == 300
    spend(scout, 50)
    queue.cancel_task(core, task.id)
    network.run_rounds(2)
    assert budgets.remaining_micro_usd(core, task) == 250


def test_a_task_whose_budget_is_used_up_does_not_wait_for_ever() -> None:
    """TEAM-24: a worker of its keeper ends it, as any other."""
    network = team_of("core", "scout")
    task = give(network, "mend it", on="scout", budget=1_000, review=True)
    spend(network.peers["scout"], 1_000)
    returned(network, task)
    assert homes.list_received_tasks(network.peers["scout"]) == []
    assert homes.has_open_task(network.peers["core"])


def test_nothing_is_given_away_while_the_charters_budget_is_used_up() -> None:
    """TEAM-24: though the next peer has spent nothing."""
    budgets = (Budget(what="money", amount=5_000, ms=DAY_MS),)
    network = team_of("core", "scout", "librarian", budgets=budgets)
    give(network, "mend it", on="scout")
    spend(network.peers["scout"], 5_000)
    work(network.peers["scout"])
    network.run_rounds()
    assert now(network, give(network, "more", on="librarian"))[0] == "open"


def test_a_task_goes_to_who_has_its_method_and_to_others_first() -> None:
    """TEAM-23: whoever asks need not have it, and may be about to sleep."""
    network = team_of("core", "librarian", "scout")
    network.peers["scout"].settings = settings.build_settings({"methods.count": "wc"})
    network.run_rounds(2)
    for method, who in (("agent", "librarian"), ("count", "scout")):
        task = give(network, "do it", method, squad="dev")
        assert tasks.summarize_task(network.peers["core"], _fresh(network, task))["who"] == who
    task = give(network, "do it", "count", on="librarian")
    network.run_rounds()
    assert now(network, task) == (
        "failed",
        "librarian refused: it has no method 'count' for others",
    )


def _fresh(network: Network, task: Task) -> Task:
    return homes.get_task(network.peers["core"], task.id)


def test_who_is_named_and_rests_is_waited_for() -> None:
    network = team_of("core", "scout")
    core = network.peers["core"]
    scout = network.peers["scout"]
    rate_limits.start_cooldown(scout, "mine", "usage limit", scout.clock.wall_ms() + 3 * DAY_MS, "")
    task = give(network, "mend it", on="scout")
    run_slot(scout, 0, partial(select_engine, mode="on"))  # type: ignore[arg-type]
    network.run_rounds(2)
    assert dispatch.dispatch_pending(core) == []
    assert now(network, task) == ("open", "scout declined: every agent rests: usage limit")
    network.clock.advance(3 * DAY_MS)
    network.run_rounds(2)
    assert dispatch.dispatch_pending(core) == [scout.address]


def test_what_others_cannot_be_given_is_said_at_once() -> None:
    core = team_of("core", "scout").peers["core"]
    scout = TaskOptions(on="scout")
    for text, method, options, said in (
        ("x", "", TaskOptions(on="all"), "one peer does"),
        ("x", "", TaskOptions(on="scout", squad="dev"), "one peer does"),
        ("x", "", TaskOptions(on="scout", model="opus"), "--level"),
        ("x", "tidy", TaskOptions(squad="dev"), "no method"),
        ("x", "report", scout, "known here"),
        ("ü" * 32_700, "", scout, "--attach"),
    ):
        with pytest.raises(UsageError, match=said):
            queue.add_task(core, text, method=method, options=options)


def test_nobody_has_the_report_of_another_home_made() -> None:
    """TEAM-22."""
    network = team_of()
    body = Wanted(task="a" * 26, method="report", text="", attempt=1)
    send_items(network.peers["core"], ["scout"], [body])
    network.run_rounds()
    assert work(network.peers["scout"]) == []


def test_results_knowledge_and_notes_go_along_however_long() -> None:
    """TEAM-13, TEAM-22: and are marked as words of somebody else."""
    network = team_of("core", "scout")
    core = network.peers["core"]
    scout = network.peers["scout"]
    send_items(core, ["all"], [build_insight("the valves stick in frost", (), 0.9)])
    send_items(network.peers["kay"], ["core"], [build_insight("valves have a secret", (), 0.9)])
    network.run_rounds()
    first = queue.add_task(core, "echo look")
    task = queue.add_task(core, "mend valves", options=TaskOptions(on="scout"), after=[first.id])
    work(core)
    for text in ("ü" * 32_700, "mind the seal"):
        queue.add_note(core, task.id, text)
    dispatch.dispatch_pending(core)
    queue.add_note(core, task.id, "ü" * 32_700)
    network.run_rounds()
    [mine] = homes.list_received_tasks(scout)
    said = prompt.format_note(scout, mine, homes.list_task_notes(scout, mine)[0])
    for part in ("| the valves stick in frost", "| mind the seal"):
        assert part in said
    assert "secret" not in said
    assert collect_context_files(scout, mine) == {
        f"result-{first.id[:8]}": "Task: echo look\n\ndone"
    }


def test_who_asked_hears_of_the_wait_for_a_steward_and_alone_of_a_no() -> None:
    network = team_of()
    task = give(network, "mend it", on="scout")
    network.run_rounds()
    [note] = homes.list_task_notes(network.peers["core"], task)
    assert note.text.startswith("it waits for a steward's yes")
    decide(network, list_approval_requests(network.peers["kay"])[0]["id"], yes=False)
    network.run_rounds(3)
    assert [len(tasks.list_attention_items(network.peers[name])) for name in ("core", "scout")] == [
        1,
        0,
    ]


def test_many_tasks_keep_no_answer_back() -> None:
    network = team_of()
    core = network.peers["core"]
    for _ in range(policy.MAX_AUTO_SENDS_PER_HOUR):
        queue.add_task(core, "noop", options=TaskOptions(on="scout"))
    [scout] = dispatch.dispatch_pending(core)
    assert policy.is_within_auto_send_limit(core, scout)


def test_the_charter_of_the_other_cluster_can_refuse_a_task() -> None:
    """TEAM-25."""
    lab, region = linked("lab", "eu")
    region.sign_charter(Rule(effect="run", kind="echo", verdict="forbidden"))
    task = queue.add_task(lab.peers["ada"], "echo hello", options=TaskOptions(on="core@eu"))
    dispatch.dispatch_pending(lab.peers["ada"])
    rounds([lab, region], 6)
    state, why = now(lab, task, "ada")
    assert (state, why.partition(":")[0]) == ("failed", "core refused")


def test_a_result_is_still_packed_where_its_worker_died_before_that() -> None:
    """TEAM-10: else it would go without its files."""
    network = team_of("core", "scout")
    give(network, "draw it", on="scout")
    scout = network.peers["scout"]
    with scout.home.transaction():
        mine = homes.claim_task(scout, 0, scout.clock.wall_ms())
        assert mine is not None
        homes.submit_result(scout, mine, "drawn", '{"files":["plan.svg"]}')
    recover_orphaned_tasks(scout)
    assert now(network, mine, "scout") == ("waiting", "drawn")


def test_a_model_that_is_paid_by_the_token_is_an_agent_for_the_squad() -> None:
    """TEAM-23."""
    network = team_of("core", "scout", api_paid="yes", work_normal="api")
    assert now(network, give(network, "mend it", squad="dev"))[0] == "running"


def test_a_machine_that_is_brought_back_does_only_what_is_still_wanted() -> None:
    """TEAM-15: it is sent all of its last weeks' mail again, old tasks included."""
    network = team_of("core", "scout")
    backup = network.backup("scout")
    chosen = network.peers["scout"].settings
    give(network, "pay the bill", on="scout")
    assert work(network.peers["scout"]) == ["pay the bill"]
    network.run_rounds(2)
    wanted = give(network, "count the copper", on="scout")
    network.restart("scout", backup).settings = chosen
    network.repair("scout")
    done = []
    for _ in range(7):
        network.run_rounds()
        dispatch.dispatch_pending(network.peers["core"])
        done += work(network.peers["scout"])
    assert done == ["count the copper"]
    assert now(network, wanted) == ("done", "done")
