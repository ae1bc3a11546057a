"""`peer simulate`: the report, reproducibility, and the refusal of bad scenarios."""

from __future__ import annotations

import json
import re
import shutil
from pathlib import Path

import pytest

from tests.support.peer_cli import ROOT, PeerCli

AGENT = """\
import random
from pathlib import Path

import words

START = random.random()


def turn(turn):
    print("This is not JSON.")
    with Path(__file__).with_name("NOTES.md").open("a") as notes:
        notes.write("x")
    if "crash" in turn.messages[0].text:
        raise ValueError("<script>")
    if turn.messages[0].authority == "owner":
        turn.share(f"The {random.choice(words.ALL)} needs {START} units.")
        turn.ask("all", "What does the cache need?")
    return f"{Path('NOTES.md').read_text()} {random.random()} {turn.prompt}"
"""
SCENARIO = """\
duration = "3h"
clusters = [{name = "main"}, {name = "far"}]
links = [
  ["main", "far"],
]

[[agents]]
name = "scout"
function = "agent.py:turn"
count = 3
read_linked = true
export = true

[[agents]]
name = "remote"
cluster = "far"
function = "agent.py:turn"

[[messages]]
to = "scout"
text = "What is new?"
at = "1h"

[[messages]]
to = "remote"
text = "Please crash."

[[faults]]
folder = "far"
at = "2h"
"""
CROWD_AGENTS = """\
WORDS = ["apples", "boats", "cranes", "drums", "eagles", "ferns", "grapes"]


def share(turn):
    turn.share(WORDS[int(turn.agent.partition("@")[0][-1]) - 1])
    return "NO_REPLY"


def judge(turn):
    for word in WORDS if turn.messages[0].text == "Rate." else ():
        [hit] = [hit for hit in turn.search(word) if hit.kind == "insight"]
        turn.rate(hit.id, "wrong" if word == "grapes" else "helped", "I checked it.")
    return "Done."
"""
CROWD = """\
duration = "1h"
agents = [
  {name = "author", function = "crowd.py:share", count = 7},
  {name = "judge", function = "crowd.py:judge"},
]
messages = [
  {to = "author", kind = "note", text = "Share."},
  {to = "judge", text = "Ready?", at = "10m"},
  {to = "judge", text = "Set?", at = "20m"},
  {to = "judge", text = "Rate.", at = "40m"},
]
faults = [{agent = "judge", at = "1m", until = "30m"}]
"""


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    """Return a CLI without a home, in a directory with a scenario and its agent."""
    (tmp_path / "agent.py").write_text(AGENT)
    (tmp_path / "words.py").write_text("ALL = ['cache', 'queue']")
    (tmp_path / "broken.py").write_text("\nimport no_such_module\n")
    (tmp_path / "exits.py").write_text("raise SystemExit(0)")
    (tmp_path / "team.toml").write_text(SCENARIO)
    return PeerCli(tmp_path)


@pytest.mark.integration
def test_seed_gives_the_same_report_in_every_process_and_nothing_else_is_written(
    peer: PeerCli,
) -> None:
    peer.warm = False
    names = {path.name for path in peer.base.iterdir()}
    outputs = []
    for hash_seed in ("1", "2"):
        run = peer(
            "simulate", "team.toml", "--seed", "7", "--json", env={"PYTHONHASHSEED": hash_seed}
        )
        outputs.append((run.json, (peer.base / "team.report.html").read_text(encoding="utf-8")))
        assert "100 %" in run.stderr
    assert outputs[0] == outputs[1]
    result, page = outputs[0]
    assert Path(result.pop("report")).samefile(peer.base / "team.report.html")
    assert json.loads((peer.base / "team.report.json").read_text()) == result
    assert {path.name for path in peer.base.iterdir()} - names == {
        "team.report.html",
        "team.report.json",
    }
    assert result["failed_turns"] == 3
    assert result["insights"][0]["reached_s"].keys() == {"main", "far"}
    assert 'agent.py", line 14' in result["turns"][0]["traceback"]
    assert "<svg" in page
    assert not re.search("<script|https?://", page)


@pytest.mark.integration
@pytest.mark.parametrize("name", ["team.toml", "liar.toml"])
def test_sample_scenario_has_no_failure_and_ranks_the_liar_last(peer: PeerCli, name: str) -> None:
    shutil.copytree(ROOT / "sample_network" / "agents", peer.base / "agents")
    result = peer("simulate", f"agents/{name}", "--json").json
    assert not result["failed_turns"]
    rows = [row for row in result["reputations"] if row["cluster"] == "shop"]
    scores = {row["author"]: row["score"] for row in rows}
    assert min(scores.values()) == scores["liar@partner"] < 0.5 < scores["supplier@partner"]


@pytest.mark.integration
def test_summary_gives_the_delay_the_busiest_agent_and_the_lowest_scores(peer: PeerCli) -> None:
    (peer.base / "crowd.py").write_text(CROWD_AGENTS)
    (peer.base / "crowd.toml").write_text(CROWD)
    summary = peer("simulate", "crowd.toml").stdout
    result = json.loads((peer.base / "crowd.report.json").read_text())
    page = (peer.base / "crowd.report.html").read_text(encoding="utf-8")

    # The judge is off until 30m, and then takes a turn a second. It is asked at 10m, 20m and 40m.
    assert result["answer_delay"] == {"answered": 3, "median_s": 601, "max_s": 1200}
    busiest = {"agent": "judge@main", "turns": 3, "failed_turns": 0, "messages": 3}
    assert result["busiest_agent"] == busiest
    scores = {entry["author"]: entry["lowest"] for entry in result["scores"]}
    assert scores == {entry["author"]: entry["score"] for entry in result["reputations"]}
    assert [*scores.values()] == sorted(scores.values())
    for text in (
        "median delay 10m 1s, longest 20m",
        "judge@main: 3 turns, 3 messages sent",
        "0.33 author-7@main",
        "0.67 for 2 more authors",
    ):
        assert text in summary
        assert text in page
    assert summary.count("author-") == 5


@pytest.mark.integration
def test_summary_omits_the_figures_that_do_not_apply(peer: PeerCli) -> None:
    (peer.base / "idle.toml").write_text(
        'duration = "10m"\nagents = [{name = "scout", function = "agent.py:turn", count = 2}]\n'
    )
    lines = peer("simulate", "idle.toml").stdout.splitlines()
    assert [line.split()[0] for line in lines[1:]] == ["turns", "report"]
    result = json.loads((peer.base / "idle.report.json").read_text())
    assert (result["answer_delay"], result["busiest_agent"], result["scores"]) == (None, None, [])


@pytest.mark.integration
def test_fan_out_builds_a_linked_tree_and_each_levels_load_is_reported(peer: PeerCli) -> None:
    (peer.base / "dock.py").write_text("def turn(turn):\n    turn.share('The dock is free.')\n")
    (peer.base / "tree.toml").write_text(
        'duration = "1h"\nclusters = [{name = "eu", fan_out = [1, 2]}]\n'
        'agents = [{name = "scout", function = "dock.py:turn", cluster = "*.eu", export = true}]\n'
        'messages = [{to = "scout", text = "Share.", kind = "note", at = "30m"}]\n'
    )
    result = peer("simulate", "tree.toml", "--json").json
    assert result["agents"] == ["scout@s1.r1.eu", "scout@s2.r1.eu"]
    assert ["eu" in insight["reached_s"] for insight in result["insights"]] == [True, True]
    assert [(level["clusters"], level["load"]["members"]) for level in result["levels"]] == [
        (["eu"], 2),
        (["r1.eu"], 4),
        (["s1.r1.eu", "s2.r1.eu"], 6),
    ]
    first, *_, last = result["levels"][0]["history"]["owner"]
    assert last["items"] - first["items"] == 2
    assert last["ticks"] > first["ticks"]
    assert last["stored_bytes"] > first["stored_bytes"]
    page = (peer.base / "tree.report.html").read_text(encoding="utf-8")
    assert page.count('<polyline class="series-2"') == 4


@pytest.mark.parametrize(
    ("old", "new", "line"),
    [
        ("count = 3", "count = ", 10),
        ("count = 3", "cuont = 3", 10),
        ("count = 3", 'count = "3"', 10),
        ("count = 3", "count = 0", 10),
        ("count = 3", 'every = "often"', 10),
        ('"3h"', "3", 1),
        ('"3h"', '"3 hours"', 1),
        ('["main", "far"]', '["main", "near"]', 4),
        ('{name = "far"}', '{name = "main"}', 2),
        ('{name = "far"}', '{name = "far", values = ["a\\nb"]}', 2),
        ('{name = "far"}', '{name = "far", fan_out = [2, 0]}', 2),
        ('{name = "far"}', '{name = "far", fan_out = [900, 900, 900]}', 2),
        ('{name = "far"}', '{name = "far", fan_out = [1000]}', 2),
        ('{name = "far"}', '{name = "far", fan_out = [1]}, {name = "s1.far"}', 2),
        ('cluster = "far"', 'cluster = "*.far"', 16),
        ('name = "scout"\n', "", 7),
        ('"scout"', '"No name"', 8),
        ('"remote"', '"owner"', 15),
        ('"remote"\ncluster = "far"', '"scout-2"', 15),
        ('cluster = "far"', 'cluster = "near"', 16),
        ('"agent.py:turn"', "7", 9),
        ("agent.py:turn", "agent.py", 9),
        ("agent.py:turn", "missing.py:turn", 9),
        ("agent.py:turn", "agent.py:missing", 9),
        ("agent.py:turn", "agent.py:START", 9),
        ("agent.py:turn", "broken.py:turn", 9),
        ("agent.py:turn", "exits.py:turn", 9),
        ('to = "remote"', 'to = "stranger"', 25),
        ('at = "1h"', 'at = "4h"', 22),
        ('at = "1h"', "at = 10:00:00", 22),
        ('at = "1h"', "at = \u201c1h\u201d", 22),
        pytest.param('at = "1h"', f"at = {'[' * 5000}{']' * 5000}", 22, id="nested lists"),
        pytest.param('at = "1h"', f"at{'.a' * 500} = 1", 22, id="nested keys"),
        ('folder = "far"', 'folder = "far"\nagent = "scout"', 28),
    ],
)
def test_bad_scenario_is_refused_with_its_line(
    peer: PeerCli, old: str, new: str, line: int
) -> None:
    (peer.base / "team.toml").write_text(SCENARIO.replace(old, new, 1))
    assert f"team.toml, line {line}: " in peer("simulate", "team.toml", code=2).stderr
    assert not (peer.base / "team.report.html").exists()


def test_missing_scenario_is_a_usage_error(peer: PeerCli) -> None:
    peer("simulate", "missing.toml", code=2)


COIN = """\
duration = "10m"
agents = [{name = "coin", function = "coin.py:turn"}]
messages = [{name = "toss", to = "coin", text = "Toss."}]
[[expectations]]
about = "toss"
answer_has = "%s"
"""


@pytest.mark.integration
def test_unmet_expectation_exits_with_1_and_shows_the_answer(peer: PeerCli) -> None:
    (peer.base / "coin.py").write_text(
        "import random\ndef turn(turn):\n    return random.choice(['heads ', '<tails> ']) * 99\n"
    )
    (peer.base / "coin.toml").write_text(COIN % "heads|tails")
    assert peer("simulate", "coin.toml", "--json").json["expectations"][0]["outcome"] == "passed"
    (peer.base / "coin.toml").write_text(COIN % "heads")
    arguments = ("simulate", "coin.toml", "--seed", "3", "--seeds", "6")
    result = peer(*arguments, "--json", code=1).json
    assert result["seeds"] == [3, 4, 5, 6, 7, 8]
    assert result["rates"][0]["failed_seeds"] == result["failed_seeds"] != result["seeds"]
    assert result["seed"] == result["failed_seeds"][0]
    assert "&lt;tails&gt;" in (peer.base / "coin.report.html").read_text(encoding="utf-8")
    summary = peer(*arguments, code=1).stdout
    assert "<tails>" in summary
    assert max(map(len, summary.splitlines())) <= 80
    (peer.base / "coin.toml").write_text((COIN % "heads").replace("answer_has", "answer"))
    assert "coin.toml, line 6: " in peer("simulate", "coin.toml", code=2).stderr


@pytest.mark.integration
def test_summary_names_all_agents_that_are_equally_busy(peer: PeerCli) -> None:
    (peer.base / "tie.toml").write_text(
        'duration = "10m"\nagents = [{name = "scout", function = "agent.py:turn", count = 2}]\n'
        'messages = [{to = "scout", text = "What does Birch charge?"}]\n'
    )
    summary = peer("simulate", "tie.toml").stdout
    assert "busiest    scout-1@main, scout-2@main: 3 turns" in summary
