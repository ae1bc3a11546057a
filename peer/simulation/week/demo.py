"""Run `peer demo --week`, and describe each day and the outcome."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

from peer.autonomy.switch import disable_autonomy
from peer.core.clock import SystemClock
from peer.demo.common import PrintLine, get_peer_command, prepare_empty_folder
from peer.demo.fixture import NEWCOMER
from peer.platform.shell import quote_argument
from peer.simulation.week.project import LIAR, SPECIALISTS
from peer.simulation.week.run import DAILY_BUDGET_DOLLARS, DAYS, NEWCOMER_DAY, set_up_week
from peer.simulation.week.score import WeekScore, score_week
from soma_protocol.cache import enable_cache

_CACHED_DOCUMENTS = 4_000  # All five peers verify the same pages.
_INTRODUCTION = f"""\
Five peers work for a simulated week, and nobody types a command after set-up.
Their agents are scripts that get the prompts and tools of a real agent.

Goal    migrate 100 services to a new platform, and agree on the cutover day
Budget  ${DAILY_BUDGET_DOLLARS:g} a day for each peer (simulated; no model is called)"""
_TABLE_HEADING = "Day  Migrated  Right answers  To specialist  False insights shown"


def run_week_demo(path: str | None, seed: int, print_line: PrintLine) -> WeekScore:
    """Run the autonomous week, and return its measurements.

    Args:
        path: A new or empty directory, or None for a temporary one. It is kept afterwards.
        seed: Determines the project and the agents' luck.
        print_line: Receives each line of output.

    Raises:
        UsageError: The directory is not empty or cannot be created.
    """
    folder = prepare_empty_folder(path)
    with enable_cache(_CACHED_DOCUMENTS), closing(set_up_week(folder, seed, SystemClock())) as week:
        for line in [*_INTRODUCTION.splitlines(), *_describe_team(), "", _TABLE_HEADING]:
            print_line(line)
        for day in range(1, DAYS + 1):
            week.run_day()
            score = score_week(week)
            print_line(_format_day(day, score))
        for peer in week.peers.values():
            disable_autonomy(peer.local)  # The scripted agents exist only in this process.
    for line in ["", *_describe_outcome(score), "", *_suggest_commands(week.network.home)]:
        print_line(line)
    return score


def _describe_team() -> Iterator[str]:
    remarks = {NEWCOMER: f"; joins on day {NEWCOMER_DAY}", LIAR: "; publishes false insights"}
    for number, (area, name) in enumerate(SPECIALISTS.items()):
        yield f"{'' if number else 'Team':<8}{name} knows {area}{remarks.get(name, '')}"
    yield "No peer is told what the others know, or whom to distrust."


def _format_day(day: int, score: WeekScore) -> str:
    answers = f"{score.answered_correctly} of {score.answerable}"
    routed = f"{score.to_specialist} of {score.topical_tasks}"
    false_count = f"{score.false_injected[-1]} that day"
    return f"{day:>3}  {score.migrated:>8}  {answers:>13}  {routed:>13}  {false_count:>20}"


def _describe_outcome(score: WeekScore) -> Iterator[str]:
    correct = _format_share(score.answered_correctly, score.answerable)
    routed = _format_share(score.to_specialist, score.topical_tasks)
    ranking = sorted(score.reputations.items(), key=lambda entry: -entry[1])
    findings = {
        "answers": f"{correct} of the answerable questions were answered correctly",
        "routing": f"{routed} of the tasks went to the specialist first",
        "mentor": f"the mentor of {NEWCOMER} is {score.mentor or 'nobody'}",
        "vote": f"the cutover day agreed by vote is {score.agreed_value or 'open'}",
        "reputation": ", ".join(f"{name} {value:.2f}" for name, value in ranking),
        "injection": f"{score.still_injected} of {LIAR}'s insights can still enter a prompt",
        "research": f"{score.researched_twice} questions were researched twice",
    }
    for name, is_met in score.check_targets().items():
        yield f"{'ok' if is_met else 'MISSED':<7}{name:<12}{findings[name]}"
    yield ""
    yield f"The agents cost ${score.dollars:.2f}. Autonomy is now off again."


def _format_share(count: int, total: int) -> str:
    return f"{100 * count // max(total, 1)} %"


def _suggest_commands(home: str) -> Iterator[str]:
    yield "Commands to try next"
    for command in ("reputation", "autonomy show", "recall 'row cache'", "vote list"):
        yield f"  {get_peer_command()} {command} --home {quote_argument(home)} --as core"
