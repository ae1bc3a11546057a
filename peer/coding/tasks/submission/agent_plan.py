"""Validate a plan that an agent wrote, so that its tasks get no more rights than its request.

Such a plan has the format of `plan_file`, with these limits (PLAN-1):

- It attaches no file and depends on no task outside itself, since either would reveal private data.
- Its tasks run agents, and none of them drafts another plan.
- Its budgets are within the request's, and it names only peers of the submitter's squads.
- It has no invisible characters, so that the user can read all that they accept.

The caller must submit the tasks as an agent's, which keeps them and their checks in the sandbox.
"""

from __future__ import annotations

import re
import tomllib
import unicodedata
from contextlib import suppress

from peer.coding.tasks.budgets.limits import format_dollars
from peer.coding.tasks.lifecycle.methods import list_automatic_skills
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.submission.plan_file import Plan, parse_plan
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.wire.tasks import AGENT, PLAN
from peer.home.local_peer import LocalPeer
from peer.trust.governance.squads import list_squads_of
from soma_protocol import canonical
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

MAX_AGENT_PLAN_TASKS = 30
MAX_DRAFT_BYTES = 23_000  # As JSON. A message between peers would shorten a longer result.
MAX_DRAFT_LINES = 1_000
_STATEMENT = re.compile(r"""\s*(\[\[?[\w. ]+\]\]?\s*(#|$)|[\w"'.-]+\s*=)""")
_FENCES = ("```", "~~~")
_INVISIBLE_BLOCK = range(0xE0000, 0xE1000)  # Its variation selectors can encode any text.
_PERMITTED_CONTROLS = "\n\t\u200c\u200d"  # Some scripts and emoji need the two joiners.


def parse_agent_plan(
    peer: LocalPeer, source: str, request: NewTask, *, submitter: str = ""
) -> Plan:
    """Parse an agent's plan, apply the trust rules, and give its tasks the request's settings.

    Args:
        peer: The local peer.
        source: The plan as TOML, which is untrusted.
        request: Every task gets its files, repository and labels, and by default its destination
            and engine. Its budget limits the whole plan. Its text and method are ignored.
        submitter: The full address of the peer that will submit the plan, or "" for the local one.

    Raises:
        UsageError: The plan is invalid or breaks a rule. The message names the line and the fix.
    """
    limits = request.options
    plan = parse_plan("plan", source, limits, is_self_contained=True)
    if len(plan.tasks) > MAX_AGENT_PLAN_TASKS:
        raise UsageError(f"the plan has more than {MAX_AGENT_PLAN_TASKS} tasks; combine some")
    for name, task in plan.tasks.items():
        options = task.options
        with plan.locate_errors(name, "method"):
            _check_method(peer, task.method)
        with plan.locate_errors(name, "budget"):
            if 0 < limits.budget < max(options.budget, options.plan_budget):
                limit = format_dollars(limits.budget)
                raise UsageError(f"the budget is above the draft's {limit}; lower or remove it")
        for key in ("on", "squad", "reviewer"):
            with plan.locate_errors(name, key):
                _check_destination(peer, key, getattr(options, key), limits, submitter)
        for key, text in (("text", task.text), ("check", options.check)):
            with plan.locate_errors(name, key):
                _check_visible(text)
        if limits.is_remote and not options.is_remote:  # An empty key must not move the task.
            options = replace(options, on=limits.on, squad=limits.squad)
        options = replace(
            options,
            engine=options.engine or limits.engine,
            model=options.model or ("" if options.engine else limits.model),
            labels=tuple(dict.fromkeys((*options.labels, *limits.labels))),
            plan_budget=options.plan_budget or limits.budget,
        )
        method = task.method or AGENT
        plan.tasks[name] = replace(task, method=method, options=options, files=request.files)
    return plan


def check_draft_size(text: str) -> None:
    """Raise UsageError if a draft is too long to travel between peers whole."""
    if len(canonical.encode([text])) > MAX_DRAFT_BYTES or text.count("\n") >= MAX_DRAFT_LINES:
        raise UsageError(
            f"the plan exceeds {MAX_DRAFT_BYTES:,} bytes or {MAX_DRAFT_LINES:,} lines; shorten it, "
            "and refer to the attached files instead of repeating them"
        )


def extract_plan(answer: str) -> str:
    """Return a model's answer without the prose and the code fence around its TOML.

    No line that resembles a table or a key is dropped, so a damaged plan stays invalid instead of
    losing a task.

    Raises:
        UsageError: The answer has no TOML, or is too long.
    """
    check_draft_size(answer)
    lines = answer.replace("\r\n", "\n").strip().split("\n")
    statements = [index for index, line in enumerate(lines) if _STATEMENT.match(line)]
    if not statements:
        raise UsageError(
            "the result has no [[task]] table; submit the TOML itself, not JSON or a file's name"
        )
    start = statements[0]
    while start and lines[start - 1].strip()[:1] in ("", "#"):
        start -= 1
    # Prose can follow only a blank line or a fence, either of which may also be inside a string.
    ends = [
        index
        for index in range(statements[-1] + 1, len(lines))
        if not lines[index].strip() or lines[index].lstrip().startswith(_FENCES)
    ]
    for end in (len(lines), *reversed(ends)):
        source = "\n".join(lines[start:end]).strip()
        with suppress(ValueError, RecursionError):
            tomllib.loads(source)
            return source
    return "\n".join(lines[start:]).strip()


def _check_method(peer: LocalPeer, method: str) -> None:
    if method == PLAN:
        raise UsageError("a planned task cannot plan again; list its steps as tasks of this plan")
    if method not in ("", AGENT) and all(
        method != skill.name for skill in list_automatic_skills(peer)
    ):
        raise UsageError(f"an agent's plan cannot use the method {method[:40]!r}; remove `method`")


def _check_destination(
    peer: LocalPeer, key: str, name: str, limits: TaskOptions, submitter: str
) -> None:
    """Raise UsageError unless the request or the submitter's squads cover a peer or a squad."""
    submitter = submitter or peer.address
    if name in ("", getattr(limits, key)):
        return
    if key != "squad" and peer.full_address(name) == submitter:
        return
    if limits.private:
        raise UsageError(f"a private plan cannot involve further peers; remove `{key}`")
    squads = {name} if key == "squad" else {*list_squads_of(peer, peer.full_address(name))}
    if squads.isdisjoint(list_squads_of(peer, submitter)):
        raise UsageError(f"{name[:40]!r} is outside the user's machines and team; remove `{key}`")


def _check_visible(text: str) -> None:
    for character in sorted({*text} - {*_PERMITTED_CONTROLS}):
        if ord(character) in _INVISIBLE_BLOCK or unicodedata.category(character) in (
            "Cc",
            "Cf",
            "Zl",
            "Zp",
        ):
            raise UsageError(
                f"the character U+{ord(character):04X} is invisible; remove it, and put text with "
                "backslashes in single quotes"
            )
