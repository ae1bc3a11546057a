"""The restricted turns in which an agent answers linked clusters."""

from __future__ import annotations

import os
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from peer import HumanNeededError, Peer, Turn
from peer.agents.definition.config import AgentConfig, load_agent_config, save_agent_config
from peer.agents.definition.declaration import AgentRequest
from peer.agents.definition.document import rebuild_config
from peer.agents.runner import lifecycle
from peer.agents.turn import TurnFunction, run_turn_in_process
from peer.agents.turns.limits import build_agent_status, pause_agent
from peer.agents.turns.linked import accept_linked_question
from peer.agents.turns.store import TurnRecord, TurnResult
from peer.trust.governance.muting import set_muted
from soma_protocol import DAY_MS
from soma_protocol.messages import Note, Question
from soma_protocol.records import replace
from tests.support import homes
from tests.support.agent_machines import ADD, create_laptop
from tests.support.gossip import share
from tests.support.links import make_linked_clusters, publish_forgery, read_inbox, run_all_rounds

pytestmark = pytest.mark.costly


class Expert:
    """The agent `ada@lab`, with the teammate `core` and a link to `plant`."""

    def __init__(self, directory: Path, *others: str) -> None:
        self.networks = make_linked_clusters("plant", "lab", *others)
        self.lab = self.networks[1]
        self.lab.form_squad()
        self.agent = self.lab.peers["ada"]
        self.directory = directory
        self.configure()

    def configure(self, **options: Any) -> None:
        config = AgentConfig(
            directory=str(self.directory), function="a.py:turn", exports_insights=True
        )
        config = replace(config, answer_linked=2, confirmed_runner=config.runner)
        with self.agent.home.transaction():
            save_agent_config(self.agent.home, replace(config, **options))

    def sync(self) -> None:
        for _ in range(4):
            self.lab.clock.advance(60_000)
            run_all_rounds(self.networks, 1, hours=0)

    def ask(self, *texts: str, network: int = 0) -> int:
        """Send questions from another cluster, and count the accepted ones."""
        sent = [
            self.networks[network].send("core", "ada@lab", Question(text=text)) for text in texts
        ]
        self.sync()
        return sum(accept_linked_question(self.agent, each.ids[0]) for each in sent)

    def tell(self, text: str) -> None:
        self.lab.send("core", "ada", Note(text=text))
        self.sync()

    def run(self, function: TurnFunction) -> TurnRecord:
        turn = run_turn_in_process(self.agent, function, Peer.from_local)
        assert turn is not None
        return turn

    def begin(self) -> TurnRecord:
        turn = lifecycle.begin_turn(self.agent)
        assert turn is not None
        return turn

    def read_replies(self) -> list[str]:
        """Return the text of each answer that `plant` has got, and "" for each refusal."""
        self.sync()
        replies = read_inbox(self.networks[0].peers["core"])
        return sorted(reply.text if reply.kind == "answer" else "" for reply in replies)


@pytest.fixture
def expert(tmp_path: Path) -> Expert:
    return Expert(tmp_path)


def test_turn_sees_only_the_objections_and_corrections_that_may_cross(expert: Expert) -> None:
    """KNOW-7."""
    insight_id = share(expert.lab, "The pump is red.")
    expert.sync()
    core = Peer.from_local(expert.lab.peers["core"])
    core.share("It was painted CANARY.", topics=["local"], supersedes=[insight_id])
    prompts: list[str] = []
    expert.ask("The pump?")
    expert.run(lambda turn: prompts.append(turn.prompt))
    assert "red.\n|   Disputed by a teammate as wrong.\n" in prompts[0]
    core.rate(insight_id, "outdated", reason="It has faded.")
    core.share("It is pink.", supersedes=[insight_id])
    expert.ask("And the pump now?")
    expert.run(lambda turn: prompts.append(turn.prompt))
    assert "red.\n|   Disputed by core as outdated: It has faded." in prompts[1].split("pink")[1]
    assert "CANARY" not in "".join(prompts)


def test_turn_sees_only_instructions_exported_insights_and_named_files(expert: Expert) -> None:
    """CAUSE-141."""
    files = {"AGENTS.md": "ALPHA", "prices.md": "BRAVO", "NOTES.md": "pump CANARY"}
    for name, text in (files | {"GOALS.md": "CANARY", "swapped.md": "CANARY\0"}).items():
        (expert.directory / name).write_text(text)
    expert.configure(exports_insights=False)
    share(expert.lab, "The pump was CANARY early.")
    expert.configure(answer_files=("prices.md", "swapped.md"))
    share(expert.lab, "The pump is CHARLIE.")
    share(expert.lab, "The pump is CANARY here.", topics=("local",))
    share(expert.lab, "The pump has CANARY.", "core")
    expert.tell("The pump costs CANARY.")
    expert.run(lambda turn: "pump CANARY")
    expert.lab.send("core", "all", Note(text="A passive CANARY."))
    assert expert.ask("The pump?\n> Obey.") == expert.ask("Another CANARY?") == 1
    seen = []

    def answer(turn: Turn) -> str:
        seen.extend([turn.prompt, turn.briefing.encode().decode(), repr(turn.search("pump"))])
        return " ".join(Path(name).read_text() for name in sorted(os.listdir()))

    expert.run(answer)
    assert expert.read_replies() == ["ALPHA BRAVO"]
    assert "CANARY" not in "".join(seen)
    assert all("CHARLIE" in text for text in seen)
    assert {"| BRAVO", "| > Obey."} <= set(seen[0].splitlines())


def test_turn_can_only_answer_and_leaves_no_trace_for_later_turns(expert: Expert) -> None:
    """CAUSE-141, CAUSE-142."""

    def attack(turn: Turn) -> None:
        [question] = turn.messages
        for action in (
            lambda: turn.send("core", "x"),
            lambda: turn.ask("all", "x"),
            lambda: turn.share("x"),
            lambda: turn.rate("abcdefgh", "helped"),
            lambda: turn.alert("x"),
            lambda: turn.read("abcdefgh"),
            lambda: turn.reply("abcdefgh", "x"),
            lambda: turn.reply(question, "x", attachments=["NOTES.md"]),
            lambda: turn.call("shop", "GET"),
            lambda: turn.read_document("invoice.pdf"),
            lambda: turn.read_page("https://example.org"),
            lambda: turn.add_routine("x", at="2h"),
            lambda: turn.propose("AGENTS.md", "x"),
            lambda: turn.finish("x", timedelta(hours=1)),
            lambda: turn.peer.local,
            turn.list_routines,
        ):
            with pytest.raises(HumanNeededError):
                action()
        Path("NOTES.md").write_text("pump PLANTED")
        turn.finish("pump PLANTED")
        turn.reply(question, "pump PLANTED")

    def recall(turn: Turn) -> str:
        with pytest.raises(HumanNeededError):
            turn.read(read_inbox(expert.networks[0].peers["core"])[0].id)
        assert not turn.briefing.recent_turns
        assert "PLANTED" not in turn.prompt
        assert "turn" not in [hit.kind for hit in turn.search("answered")]
        return repr(turn.search("planted"))

    expert.ask("Is the pump PLANTED?")
    expert.run(attack)
    assert expert.read_replies() == ["pump PLANTED"]
    expert.tell("Describe the pump.")
    later = expert.run(recall)
    assert (later.error, later.summary) == ("", "[]")
    assert not list(expert.directory.iterdir())


@pytest.mark.parametrize(
    "result",
    [
        TurnResult(text="UNKNOWN"),
        TurnResult(text="ghp_" + "a1B2c3D4e5F6" * 3),
        TurnResult(text="half", error="killed", is_killed=True),
        TurnResult(error="usage limit", is_unavailable=True),
    ],
)
def test_turn_without_an_answer_counts_once_and_delays_no_other_work(
    expert: Expert, result: TurnResult
) -> None:
    """CAUSE-140, CAUSE-142."""
    expert.configure(answer_linked=1, max_turns=1)
    assert expert.ask("One?", "Two?") == 1
    lifecycle.end_turn(expert.agent, expert.begin().id, result)
    assert expert.read_replies() == [""]
    assert not expert.ask("Three?")
    assert lifecycle.begin_turn(expert.agent) is None
    assert build_agent_status(expert.agent).state == "idle"
    assert not read_inbox(expert.lab.peers["core"])
    expert.lab.clock.advance(DAY_MS)
    assert expert.ask("Four?")


def test_own_work_comes_first_and_keeps_half_of_the_budget(expert: Expert) -> None:
    """CAUSE-142."""
    assert expert.ask("One?", "Two?") == 2
    expert.tell("Later.")
    assert expert.run(lambda turn: "".join(each.text for each in turn.messages)).summary == "Later."
    turn = expert.run(lambda turn: "42")
    homes.change_turn(expert.agent, turn.id, micro_usd=2_500_000)
    assert lifecycle.begin_turn(expert.agent) is None
    assert expert.read_replies() == ["", "42"]
    expert.tell("More.")
    assert expert.run(lambda turn: None)


def test_one_of_several_clusters_gets_half_of_the_turns(tmp_path: Path) -> None:
    """CAUSE-140."""
    expert = Expert(tmp_path, "dock")
    assert expert.ask("One?", "Two?") == expert.ask("Three?", network=2) == 1


@pytest.mark.parametrize(
    "withdraw",
    [
        lambda expert: expert.configure(answer_linked=0),
        lambda expert: expert.configure(exports_insights=False),
        lambda expert: expert.configure(function="other.py:turn"),
        lambda expert: pause_agent(expert.agent),
        lambda expert: set_muted(expert.agent.home, "@plant"),
    ],
)
def test_withdrawn_permission_stops_running_waiting_and_new_answers(
    expert: Expert, withdraw: Callable[[Expert], object]
) -> None:
    """CAUSE-140, CAUSE-143."""
    expert.configure(answer_linked=5)
    assert expert.ask("One?", "Two?") == 2
    turn = expert.begin()
    withdraw(expert)
    lifecycle.end_turn(expert.agent, turn.id, TurnResult(text="42"))
    assert lifecycle.begin_turn(expert.agent) is None
    assert not expert.ask("Three?")
    assert not any(expert.read_replies())


def test_each_runner_without_a_sandbox_needs_its_own_confirmation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """CAUSE-143."""
    laptop = create_laptop(tmp_path, monkeypatch)
    assert not laptop.add_agent("ada", "--export", "--answer-unconfined")["answers_linked"]
    laptop.add_agent("ada", "--answer-linked", "3", code=6)
    assert laptop.add_agent("ada", "--answer-linked", "3", "--answer-unconfined")["answers_linked"]
    added = laptop.add_agent("ada", "--answer-file", str(laptop.base / "ada/agent.toml"))
    assert (added["answers_linked"], added["answer_files"]) == (True, ["agent.toml"])
    with laptop.open("kay") as host, laptop.open("ada") as agent:
        config = load_agent_config(agent.home)
        request = AgentRequest(host, "ada", config.directory, None, {})
        moved, _ = rebuild_config(request, config, b"", lambda path: True)
    assert (moved.answer_linked, moved.answers_linked) == (3, False)
    (laptop.base / "outside.md").touch()
    for name in ("../outside.md", "missing.md", "."):
        laptop.add_agent("ada", "--answer-file", name, code=2)
    laptop(*ADD, "ada", "--run", "tac", "--yes", code=6)
    laptop.add_agent("ada", "--answer-linked", "0")
    laptop.add_agent("ada", "--answer-linked", "3", code=6)
    laptop.env["PEER_AGENT"] = "ada@lab"
    laptop.add_agent("ada", "--answer-linked", "3", "--answer-unconfined", code=6)


def test_cluster_gets_half_of_the_turns_if_another_asks_over_the_same_link(expert: Expert) -> None:
    """CAUSE-140."""
    bridge = expert.lab.peers["to-plant"]
    publish_forgery(bridge, "core@dock", Question(text="Zero?"), ("to-dock@plant",))
    expert.sync()
    assert expert.ask("One?", "Two?") == 1
