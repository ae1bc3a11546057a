"""The Commands page: the form of each operation that can succeed, with its latest output."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Literal

from peer.agents.status import list_agents
from peer.interfaces.api.peer import Peer
from peer.interfaces.web import stewards
from peer.interfaces.web.forms.fields import label_choices, list_form_operations
from peer.interfaces.web.forms.wording import replace_placeholders
from peer.interfaces.web.models import PAGES, FormChoices, Page, PageRequest
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.goals import list_goals, list_values
from peer.trust.governance.squads import is_owner_squad, list_own_squads
from soma_protocol.names import describe_scope

_PRIORITIES = {"": "Default", "0": "0 (most urgent)", "1": "1", "2": "2", "3": "3", "4": "4"}


def build_commands_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page with the form of every operation that this peer can run."""
    steward = stewards.find_local_steward(peer)
    tables = [_CHOICES, *(page_set.choices for page_set in PAGES.load_all())]
    latest = request.form_result.output if request.form_result else None
    commands = []
    for words, operation in list_form_operations().items():
        if operation.signs and steward is None:
            continue
        choices = _merge(table[words](peer) for table in tables if words in table)
        output = request.outputs.get(words)
        if choices is not None or output:
            summary = replace_placeholders(operation.summary, operation.parameters)
            commands.append(
                {
                    "words": words,
                    "summary": summary,
                    "choices": choices,
                    "output": output,
                    "signs": operation.signs,
                }
            )
    values = {"commands": commands, "steward": steward, "open_words": latest and latest.words}
    return Page("commands.html", "Commands", "Commands", values)


def _merge(parts: Iterable[FormChoices]) -> FormChoices:
    """Return the union of each field's choices, or None if a part rules out the form."""
    merged: dict[str, dict[str, str]] = {}
    for choices in parts:
        if choices is None:
            return None
        for name, values in choices.items():
            merged[name] = merged.get(name, {}) | label_choices(values)
    return merged


def _list_agent_choices(peer: Peer) -> FormChoices:
    agents = list_agents(peer.local)
    choices = {"name": {"": "Choose…"} | {agent.name: agent.name for agent in agents}}
    if not any(agent.is_local for agent in agents):
        choices["is_all"] = {}
    return choices if agents else None


def _list_scopes(peer: Peer) -> dict[str, str]:
    """Return the label of each scope in this cluster that a halt or a charter can have."""
    cluster = peer.identity.cluster
    members = sorted(get_authorization(peer.local).active_members)
    scopes = {"": "The whole network", f"*.{cluster}": f"The cluster {cluster}"}
    return scopes | {f"{name}@{cluster}": name for name in members}


def _list_scope_choices(peer: Peer) -> FormChoices:
    return {"scope": _list_scopes(peer)}


def _list_retirement_choices(peer: Peer, noun: Literal["goal", "value"]) -> FormChoices:
    charters = get_authorization(peer.local).policy.charters
    entries = list_goals(charters) if noun == "goal" else list_values(charters)
    ids = {each["id"] for each in entries}
    return {"id": sorted(ids), "scope": _list_scopes(peer)} if ids else None


def _list_resume_choices(peer: Peer) -> FormChoices:
    scopes = sorted({halt.scope for halt in get_authorization(peer.local).all_halts.values()})
    labels = {
        scope if "@" in scope else f"*.{scope}": describe_scope(scope)
        for scope in scopes
        if scope != "*"
    }
    return {"scope": {"": "All halts"} | labels} if scopes else None


def _list_send_choices(peer: Peer) -> FormChoices:
    goals = get_authorization(peer.local).policy.goals
    return {
        "goal": [goal.id for goal in goals if goal.state == "active"],
        "priority": _PRIORITIES,
        **({} if peer.local.is_encrypted else {"encrypt": ()}),
    }


def _list_knowledge_choices(peer: Peer) -> FormChoices:
    squads = [each for each in list_own_squads(peer.local) if not is_owner_squad(peer.local, each)]
    # The dashboard has no current repository, so its insights apply everywhere.
    return {"squad": {"": "All peers"} | {each: each for each in squads}, "everywhere": ()}


_CHOICES: dict[str, Callable[[Peer], FormChoices]] = {
    "agent pause": _list_agent_choices,
    "agent resume": _list_agent_choices,
    "charter goal add": _list_scope_choices,
    "charter goal retire": partial(_list_retirement_choices, noun="goal"),
    "charter value add": _list_scope_choices,
    "charter value retire": partial(_list_retirement_choices, noun="value"),
    "halt": _list_scope_choices,
    "knowledge add": _list_knowledge_choices,
    "knowledge ask": _list_knowledge_choices,
    "resume": _list_resume_choices,
    "send": _list_send_choices,
}
