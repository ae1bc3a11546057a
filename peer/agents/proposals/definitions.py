"""Check a proposed `agent.toml` or new agent, describe its grants, and put it into effect.

The steps are those of `peer agent add`. Planning is slow, so its result is stored as a review,
which the owner approves. It is made again before anything is written, and must then be the
same (PROPOSE-5, PROPOSE-7).

A new agent consists of its `agent.toml` and its `AGENTS.md`, in `~/agents/NAME`. The proposer
chooses no other file and no place, so it can put nothing where a program would run it.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple

from peer.agents.admitter import admit_proposed
from peer.agents.connections.login_store import list_missing_logins
from peer.agents.definition.config import AgentConfig, dump_agent_config, load_agent_config
from peer.agents.definition.connections import describe_missing_secret
from peer.agents.definition.declaration import RUNNER_KEYS
from peer.agents.definition.description import list_risks
from peer.agents.definition.directory import (
    DEFINITION_FILE,
    find_pending_edit,
    list_entries,
    read_definition,
)
from peer.agents.definition.engine_keys import list_folder_omissions
from peer.agents.definition.engine_options import choose_default_engine
from peer.agents.definition.oauth import describe_missing_login
from peer.agents.definition.paths import load_other_agents
from peer.agents.hosting import AgentPlan, plan_agent, store_agent
from peer.agents.peers import open_host
from peer.agents.plan_description import describe_plan, list_plan_risks
from peer.agents.proposals.chat_limits import list_terminal_keys
from peer.agents.workspace.edits import Edit, check_edit, check_text, edit_content, read_content
from peer.home.config.toml_source import parse_toml
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import load_connection_secrets
from peer.platform.untrusted_files import replace_untrusted_file
from peer.trust.approvals.presentation import escape_line
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import list_squad_addressees
from peer.trust.people import load_people
from soma_protocol import limits, names
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

MAX_AGENTS_FOR_CHAT = 10  # Each has a budget of its own, which a stolen phone could spend.
_AGENTS_FOLDER = "agents"
_INSTRUCTIONS_FILE = "AGENTS.md"
_USAGE = f"""\
To change your {DEFINITION_FILE}, give `text`. It is appended, which suits a new table, or \
replaces the exact passage `old`. Put the other keys above the first table.
For a new agent, give the path {_AGENTS_FOLDER}/NAME, its {DEFINITION_FILE} as `text` (a role is \
enough), and its {_INSTRUCTIONS_FILE} as `instructions`.
A chat can approve `role`, `every`, and routines with `text`, `every` or a `watch` of a folder \
that the agent already has. Any other key waits for your owner at a terminal, so add only needed \
ones. Propose either only if your owner has asked for it.
A routine needs `text`, and `every` (such as "30m", or cron), `watch` (a folder) or `mail`. `when` \
is a shell command that must print something for a scheduled run to happen.
`people` lists the colleagues who may ask the agent, and `approvers` those who may decide a \
connection's calls. A new agent gets your engine.
Write a secret as ${{KEY}}. Never ask for its value: your owner stores it at a terminal."""


class DefinitionReview(NamedTuple):
    """A proposed definition as the owner reads it.

    Attributes:
        text: The grants, the warnings and the diff of each file.
        terminal_keys: The keys that keep a chat from approving it.
        previous: The digest of the configuration that it replaces.
        result: The digest of the new configuration and its file.
    """

    text: str
    terminal_keys: list[str]
    previous: str
    result: str


def is_definition(path: str) -> bool:
    """Return whether the path of a proposal stands for `agent.toml` or for a new agent."""
    return path == DEFINITION_FILE or bool(get_new_name(path))


def get_new_name(path: str) -> str:
    """Return the unchecked name of the agent that a proposal's path would add, or ""."""
    match = re.fullmatch(rf"{_AGENTS_FOLDER}/([^/.]+)(?:/{re.escape(DEFINITION_FILE)})?", path)
    return match[1] if match else ""


def describe_usage(agent: LocalPeer) -> str:
    """Return all that a model needs to write a definition, including its present one."""
    from peer.agents.definition.models.agent import describe_syntax

    parts = [_USAGE, f"The keys, with examples:\n{describe_syntax()}"]
    with open_host(agent) as host:
        try:
            parts.append(f"Your {DEFINITION_FILE} now:\n{_read_present(host, agent)}")
        except UsageError as error:
            parts.append(str(error))
    return "\n\n".join(parts)


def hash_basis(host: LocalPeer, agent: LocalPeer) -> str:
    """Return a digest that is quick to compute, and whose change makes a review out of date."""
    config = load_agent_config(agent.home)
    content = b""
    with suppress(UsageError, OSError):  # The review reports this.
        content = read_definition(config.directory)
    context = " ".join([host.name, *sorted(load_connection_secrets(agent.folder or ""))])
    return _hash_config(config, context.encode() + b"\n" + content)


def _hash_config(config: AgentConfig | None, content: bytes = b"") -> str:
    fields = json.dumps(config and dump_agent_config(config), sort_keys=True)
    # An interrupted write leaves line ends after the content.
    return hashlib.sha256(fields.encode() + content.rstrip(b"\n")).hexdigest()


def review_definition(
    host: LocalPeer, agent: LocalPeer, edit: Edit
) -> tuple[AgentPlan, DefinitionReview]:
    """Return the plan for a proposal and its review. This changes nothing.

    Raises:
        UsageError: The definition is invalid, or the edit does not fit.
        SomaError: See `plan_agent`.
    """
    check_text(edit)
    proposer = load_agent_config(agent.home)
    if name := get_new_name(edit.path):
        plan, diff = _plan_new_agent(host, name, edit, proposer)
        keys = _list_new_agent_keys(plan, proposer)
    else:
        change = edit_content(_read_present(host, agent), edit)
        if not change.after.strip():
            raise UsageError(f"{DEFINITION_FILE} would be empty", "keep at least the role")
        plan, diff = plan_agent(host, agent.name, None, {}, change.after.encode()), change.diff
        keys = list_terminal_keys(plan.previous or proposer, plan.config)
    result = _hash_config(plan.config, plan.definition.content)
    text = "\n".join([*_describe_grants(plan, proposer), "", diff])
    return plan, DefinitionReview(text, keys, _hash_config(plan.previous), result)


def _read_present(host: LocalPeer, agent: LocalPeer) -> str:
    """Return the text of the definition that is in effect, or raise `UsageError`."""
    if find_pending_edit(agent.home):
        raise UsageError(
            f"{DEFINITION_FILE} has edits that are not in effect, which no approval covers",
            f"its owner must first undo them, or run `peer agent add {agent.name}` on {host.name}",
        )
    directory = load_agent_config(agent.home).directory
    if not os.path.isdir(directory):
        raise UsageError(f"{directory} is missing", "its owner must restore it")
    if read_definition(directory):
        return read_content(directory, DEFINITION_FILE)
    return plan_agent(host, agent.name, None, {}).definition.content.decode()


def _plan_new_agent(
    host: LocalPeer, name: str, edit: Edit, proposer: AgentConfig
) -> tuple[AgentPlan, str]:
    """Return the plan for a new agent, and the diff of its two files."""
    if not re.fullmatch(names.name_pattern, name) or len(name) > limits.name_chars_max:
        remedy = f"use up to {limits.name_chars_max} of a-z, 0-9 and -"
        raise UsageError("the name is invalid", remedy)
    if edit.old or not (edit.text.strip() and edit.instructions.strip()):
        raise UsageError("a new agent needs `text` and `instructions`, and has no `old`")
    definition = edit_content("", Edit(DEFINITION_FILE, _add_engine(edit.text, proposer), ""))
    directory = os.path.join(os.path.expanduser("~"), _AGENTS_FOLDER, name)
    plan = plan_agent(host, name, directory, {}, definition.after.encode())
    # A former member's name would bring its mail, and replace its copies.
    if plan.previous is not None or get_authorization(host).find_member(name):
        raise UsageError(f"the name {name} is or was in use", "choose another")
    if name in _list_colleagues(host, name):
        raise UsageError(f"{name} is the name of a colleague", "choose another")
    if list_squad_addressees(host, name):  # A member's name takes precedence as an address.
        raise UsageError(f"{name} is the name of a squad", "choose another")
    files = {DEFINITION_FILE: definition.after, _INSTRUCTIONS_FILE: _get_instructions(edit)}
    _require_unused(plan.config.directory, files)
    instructions = Edit(_INSTRUCTIONS_FILE, edit.instructions, "")
    if not os.path.lexists(os.path.join(plan.config.directory, _INSTRUCTIONS_FILE)):
        check_edit(plan.config, instructions)
    return plan, f"{definition.diff}\n\n{edit_content('', instructions).diff}"


def _add_engine(text: str, proposer: AgentConfig) -> str:
    """Give a definition without a runner its proposer's engines, which are known to work here."""
    with suppress(UsageError):  # Planning reports that.
        if proposer.engines and parse_toml(DEFINITION_FILE, text).keys().isdisjoint(RUNNER_KEYS):
            first, *others = proposer.engines
            return f"engine = {json.dumps([first, *others] if others else first)}\n{text}"
    return text


def _list_colleagues(host: LocalPeer, new_name: str) -> Iterator[str]:
    """Yield the names that are invited to the chat, or that a local agent lists as people."""
    yield from (name for name, person in load_people(host).items() if person.state != "removed")
    for other in load_other_agents(host, new_name).values():
        yield from other.people
        yield from (name for connection in other.connections for name in connection.approvers)


def _require_unused(directory: str, files: Mapping[str, str]) -> None:
    """Raise `UsageError` if a directory has more than an interrupted write of `files` leaves."""
    for name in (entry.name for entry in list_entries(directory)):
        if name == f".{_INSTRUCTIONS_FILE}.peer-new":  # The next write removes this draft.
            continue
        if name not in files or read_content(directory, name).strip() not in (
            "",
            files[name].strip(),
        ):
            raise UsageError(f"{directory} already has files", "choose another name")


def _get_instructions(edit: Edit) -> str:
    return edit.instructions.rstrip() + "\n"


def _list_new_agent_keys(plan: AgentPlan, proposer: AgentConfig) -> list[str]:
    """Compare a new agent with one that has only the default engine, or those of its proposer."""
    host, config = plan.request.host, plan.config
    engines = proposer.engines
    if config.engines and config.engines != engines:
        engines = (choose_default_engine(host),)
    keys = list_terminal_keys(AgentConfig(directory=config.directory, engines=engines), config)
    others = load_other_agents(host, plan.name).items()
    if len(others) >= MAX_AGENTS_FOR_CHAT:
        keys.append(f"more than {MAX_AGENTS_FOR_CHAT} agents on {host.name}")
    # Its name alone would give it the use of those agents' rights.
    return keys + [
        f"{name}.accept_from" for name, other in others if plan.name in other.accept_from
    ]


def _describe_grants(plan: AgentPlan, proposer: AgentConfig) -> Iterator[str]:
    """Yield the lines of `peer agent add`, with the changes first. No value can begin a line."""
    host, previous = plan.request.host, plan.previous
    heading, *grants = describe_plan(host, plan)
    earlier: list[str] = []
    if previous is not None:
        unchanged = replace(plan, definition=replace(plan.definition, config=previous))
        _, *earlier = describe_plan(host, unchanged)
    known_risks = [*list_risks(previous)] if previous else []
    risks = [*list_plan_risks(replace(plan, definition=replace(plan.definition, edited_keys=[])))]
    if previous is not None and proposer.has_sandbox and not plan.config.has_sandbox:
        risks.append("the agent may have written any file in its directory, and none is shown here")
    sections = {
        "New": [line for line in grants if line not in earlier],
        "No longer": [line for line in earlier if line not in grants],
        "Warnings": [line for line in risks if line not in known_risks],
    }
    yield _escape(heading)
    for title, lines in sections.items():
        if lines:
            yield f"{title}:"
            yield from (f"  * {_escape(line)}" for line in lines)
    # One paragraph keeps the changes on a phone's screen.
    if unchanged_lines := [line for line in (*grants, *risks) if line in (*earlier, *known_risks)]:
        yield "As before:"
        yield f"  {_escape('; '.join(unchanged_lines))}"


def _escape(line: str) -> str:
    return escape_line(line.replace("\n", "\\n"))


def list_remaining_steps(agent: LocalPeer, plan: AgentPlan) -> list[str]:
    """Return the steps that a plan's agent still needs, each with its command for a terminal."""
    config = plan.config
    keys = config.list_missing_keys(load_connection_secrets(plan.folder))
    services = [connection for connection in config.connections if connection.oauth]
    logins = [connection.name for connection in services]
    if plan.name == agent.name:
        logins = list_missing_logins(agent, services)
    steps = [describe_missing_secret(plan.name, key) for key in keys]
    steps += (describe_missing_login(plan.name, name) for name in logins)
    place = f" at a terminal on {plan.request.host.name}, never in a chat"
    return [*(step + place for step in steps), *list_folder_omissions(config)]


def apply_definition(
    host: LocalPeer, agent: LocalPeer, edit: Edit, approved: DefinitionReview
) -> list[str]:
    """Put an approved definition into effect, and return the remaining steps. Idempotent.

    Raises:
        ShareError: The shared folder cannot be used.
        SomaError: The effect is no longer the approved one, or a file cannot be written.
    """
    name = get_new_name(edit.path)
    plan = _find_begun_plan(host, name or agent.name, approved)
    if plan is None:
        plan, review = review_definition(host, agent, edit)
        if review != approved:
            raise UsageError("its effect has changed since it was shown", "read it again")
        if name:
            _write_instructions(plan.config.directory, edit)
    store_agent(host, plan)
    steps = [] if plan.is_admitted else admit_proposed(host, plan)
    return [*steps, *list_remaining_steps(agent, plan)]


def _find_begun_plan(host: LocalPeer, name: str, approved: DefinitionReview) -> AgentPlan | None:
    """Return the plan that finishes an attempt that has already written `agent.toml`, if any."""
    with suppress(UsageError):  # A new agent does not exist yet.
        plan = plan_agent(host, name, None, {})
        is_expected = (
            plan.previous == plan.config or _hash_config(plan.previous) == approved.previous
        )
        if is_expected and _hash_config(plan.config, plan.definition.original) == approved.result:
            return plan
    return None


def _write_instructions(directory: str, edit: Edit) -> None:
    try:
        os.makedirs(directory, exist_ok=True)
    except OSError as error:
        raise UsageError(f"cannot create {directory} ({error.strerror})") from error
    replace_untrusted_file(directory, _INSTRUCTIONS_FILE, _get_instructions(edit).encode())
