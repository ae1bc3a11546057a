"""The Commands page: the form of each operation that can succeed, with its latest output."""

from __future__ import annotations

from collections.abc import Callable

from peer.agents.status import list_agents
from peer.interfaces.api.peer import Peer
from peer.interfaces.web import stewards
from peer.interfaces.web.forms.wording import replace_placeholders
from peer.interfaces.web.models import PAGES, FormChoices, Page, PageRequest
from peer.interfaces.web.operation_forms import list_form_operations
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import is_owner_squad, list_own_squads
from soma_protocol.names import describe_scope

_PRIORITIES = {"": "Default", "0": "0 (most urgent)", "1": "1", "2": "2", "3": "3", "4": "4"}


def build_commands_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page with the form of every operation that this peer can run."""
    steward = stewards.find_local_steward(peer)
    listers = dict(_CHOICES)
    for page_set in PAGES.load_all():
        listers |= page_set.choices
    latest = request.form_result.output if request.form_result else None
    commands = []
    for words, operation in list_form_operations().items():
        if operation.signs and steward is None:
            continue
        choices = listers[words](peer) if words in listers else {}
        output = request.outputs.get(words)
        if choices is not None or output:
            summary = replace_placeholders(operation.summary, operation.parameters)
            commands.append(
                {"words": words, "summary": summary, "choices": choices, "output": output}
            )
    values = {"commands": commands, "steward": steward, "open_words": latest and latest.words}
    return Page("commands.html", "Commands", "Commands", values)


def _list_agent_choices(peer: Peer) -> FormChoices:
    agents = list_agents(peer.local)
    choices = {"name": {"": "Choose…"} | {agent.name: agent.name for agent in agents}}
    if not any(agent.is_local for agent in agents):
        choices["is_all"] = {}
    return choices if agents else None


def list_halt_scopes(peer: Peer) -> dict[str, str]:
    """Return the label of each scope in this cluster that a steward can halt."""
    cluster = peer.identity.cluster
    members = sorted(get_authorization(peer.local).active_members)
    scopes = {"": "The whole network", f"*.{cluster}": f"The cluster {cluster}"}
    return scopes | {f"{name}@{cluster}": name for name in members}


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
    "halt": lambda peer: {"scope": list_halt_scopes(peer)},
    "knowledge add": _list_knowledge_choices,
    "knowledge ask": _list_knowledge_choices,
    "resume": _list_resume_choices,
    "send": _list_send_choices,
}
