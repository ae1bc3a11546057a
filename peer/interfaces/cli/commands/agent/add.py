"""`peer agent add` and `remove`: give this machine an agent, change its options, or remove it."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from typing import Any

import click

from peer.agents.definition.config import dump_agent_config
from peer.agents.definition.connections import describe_missing_secret
from peer.agents.definition.description import (
    UNCONFINED_ANSWERS,
)
from peer.agents.definition.directory import DEFINITION_FILE
from peer.agents.definition.engine_keys import (
    check_runner,
    list_engine_warnings,
    list_folder_omissions,
)
from peer.agents.definition.oauth import describe_missing_login
from peer.agents.hosting import AgentPlan, plan_agent, plan_removal
from peer.agents.plan_description import describe_plan, list_plan_risks
from peer.agents.snapshots.tracking import list_snapshot_gaps
from peer.agents.teams import list_team_risks, plan_team, read_team
from peer.agents.turns.causes import get_text
from peer.agents.workspace.omissions import list_omissions
from peer.engines.environment import record_user_environment
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import load_connection_secrets
from peer.home.text import format_count, one_line
from peer.interfaces.cli.arguments import parse_directory
from peer.interfaces.cli.commands.agent import group
from peer.interfaces.cli.hosts import open_host, open_steward
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.logins import ask_missing_logins, ask_missing_secrets
from peer.interfaces.cli.mcp_servers import ServerImport, finish_servers
from peer.interfaces.cli.prompts import YES_OPTION, confirm_changes, shorten_paths
from peer.interfaces.cli.signing import passphrase_option
from peer.interfaces.formatting import output
from peer.interfaces.installation.agents import (
    AddedAgent,
    add_agent,
    add_team,
    find_spared_agent,
    remove_agent,
    remove_standby,
)
from peer.interfaces.parameters import parse_name
from peer.platform.terminal import is_terminal
from peer.service.tick.receiving import fetch_presence
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.governance.documents import Member
from soma_protocol.records import replace

_TEAM_OPTIONS = frozenset(("engine", "sandbox", "budget"))


@group.command(
    "add",
    short_help="Add an agent that works in a directory, or change its options.",
    examples=[
        'peer agent add research ~/agents/research --role "Tracks prices"',
        'peer agent add backup ~/agents/backup --run ./check.sh --every "0 9 * * *"',
        "peer agent add echo ~/agents/echo --python agent.py:turn",
        "peer agent add research",
        "peer agent add --team ~/shop",
        "peer agent add research --engine claude:sonnet --engine codex --budget 2",
    ],
)
@click.argument("name", required=False)
@click.argument("directory", metavar="[DIR]", required=False)
@click.option("--team", metavar="DIR", help="Add each subdirectory that has an agent.toml")
@click.option("--role", metavar="TEXT", help="One line that says what the agent is for")
@click.option("--lead/--no-lead", default=None, help="Give it the goals  [default: no]")
@click.option("--run", metavar="COMMAND", help="Take turns with this shell command")
@click.option("--python", metavar="FILE:FUNCTION", help="Take turns with this function")
@click.option(
    "--every",
    metavar="SCHEDULE",
    help="Wake it at an interval or a cron expression, or never",
)
@click.option("--web/--no-web", default=None, help="Let it read public web pages  [default: no]")
@click.option(
    "--budget", type=float, metavar="DOLLARS", help="Daily cost of its engine  [default: 5]"
)
@click.option("--max-turns", type=int, metavar="N", help="Daily turns  [default: 100]")
@click.option("--timeout", metavar="TIME", help="Longest turn  [default: 30m]")
@click.option(
    "--export/--no-export",
    default=None,
    help="Let its new insights, questions and messages cross links  [default: no]",
)
@click.option(
    "--read-linked/--no-read-linked",
    default=None,
    help="Show it linked clusters' insights  [default: if sandboxed, without connections]",
)
@click.option(
    "--answer-linked",
    type=int,
    metavar="N",
    help="Daily turns to answer linked clusters  [default: 0]",
)
@click.option(
    "--answer-file",
    "answer_files",
    multiple=True,
    metavar="FILE",
    help="Show those turns a text file of DIR; repeatable, or `none`",
)
@click.option("--answer-unconfined", is_flag=True, help="Confirm those turns without a sandbox")
@click.option("--import-mcp", is_flag=True, help="Add the servers of DIR/.mcp.json to agent.toml")
@click.option(
    "--engine",
    multiple=True,
    metavar="E[:MODEL]",
    help="Engine; further ones are fallbacks  [default: the best installed]",
)
@click.option("--host", "hosts", multiple=True, metavar="HOST", help="Let the engine reach a host")
@click.option("--port", "ports", multiple=True, metavar="N", help="Let it reach a local port")
@click.option(
    "--package",
    "packages",
    multiple=True,
    metavar="REGISTRY",
    help="Let it reach a package registry, such as pypi or npm",
)
@click.option("--read", multiple=True, metavar="FOLDER", help="Let it read a folder; repeatable")
@click.option("--write", multiple=True, metavar="FOLDER", help="Let it change a folder; repeatable")
@click.option(
    "--sandbox/--no-sandbox",
    default=None,
    help="Without it, the engine has all of your rights  [default: sandbox]",
)
@YES_OPTION
@passphrase_option
def add_command(
    invocation: Invocation,
    *,
    name: str | None,
    directory: str | None,
    team: str | None,
    import_mcp: bool,
    answer_unconfined: bool,
    yes: bool,
    passphrase_file: str | None,
    **given: Any,
) -> None:
    """Add the agent NAME, which keeps its instructions and notes in DIR.

    The options create or edit DIR/agent.toml. Repeat the command, with or without DIR, to change an
    option or to apply your own edits. Without --run or --python, an engine takes the turns in a
    sandbox. A command or a function has no sandbox. Without --every, the agent wakes every 6h if it
    has a goal or a HEARTBEAT.md.

    --host, --port, --package, --read and --write are repeatable. Each replaces its earlier list,
    and `none` empties it. --team takes only the engine, the sandbox and the budget.

    Note: The agent takes a turn when it has a message or a routine is due. --team replaces NAME and
    DIR, and asks once for all agents.
    """
    options = {key: value for key, value in given.items() if value not in (None, ())}
    if team is not None:
        if name is not None or import_mcp or options.keys() - _TEAM_OPTIONS:
            raise UsageError(
                "--team takes no name, and sets only the engine, the sandbox and the budget",
                f"put anything else in an agent's {DEFINITION_FILE}",
            )
        _add_team(
            invocation, team, options, passphrase_file, answer_unconfined=answer_unconfined, yes=yes
        )
        return
    if name is None:
        raise UsageError("no agent is named", "give NAME and DIR, or --team DIR")
    name = parse_name(name)
    directory = None if directory is None else parse_directory(directory)
    host = open_host(invocation, "add agents")
    plan = plan_agent(host, name, directory, options)
    imported = ServerImport(plan, is_wanted=import_mcp, yes=yes)
    if imported.chosen:
        tables = {server.name: server.table for server in imported.chosen}
        plan = plan_agent(host, name, directory, options | {"connections": tables})
    plan = _confirm_unconfined_answers(plan, is_confirmed=answer_unconfined, yes=yes)
    if "budget" in options and not plan.config.engines:
        output.print_warning("--budget cannot see what a script spends; limit it with --max-turns")
    if plan.has_changes:
        changes = describe_plan(host, plan)
        risks = [*imported.list_risks(), *list_plan_risks(plan)]
        confirm_changes(changes, risks, yes=yes, default=True, width=80)
    signing = None if plan.is_admitted else open_steward(invocation, host, passphrase_file)
    record_user_environment(host)  # Scheduled turns must find the same programs as this shell.
    added = add_agent(host, plan, signing)
    if not (yes or invocation.json or imported.chosen):  # An import brings its own secrets.
        ask_missing_secrets(host, [plan])
    value = _finish_agent(plan, added, imported, yes=yes)
    output.print_committed(invocation, value, lambda: _format_added([(plan, added)]))


def _add_team(
    invocation: Invocation,
    directory: str,
    options: dict[str, Any],
    passphrase_file: str | None,
    *,
    answer_unconfined: bool,
    yes: bool,
) -> None:
    """Take the steps of a single agent for all members, with one confirmation."""
    directory = parse_directory(directory)
    host = open_host(invocation, "add agents")
    team = read_team(directory)
    # With `yes`, these two steps ask nothing and grant nothing by themselves.
    plans = [
        _confirm_unconfined_answers(plan, is_confirmed=answer_unconfined, yes=True)
        for plan in plan_team(host, team.members, options)
    ]
    imports = {plan.name: ServerImport(plan, is_wanted=False, yes=True) for plan in plans}
    omissions = [*team.omissions]
    if options and not any(plan.config.engines for plan in plans):
        omissions.append("no agent of this team uses a model, so the options have no effect")
    for omission in omissions:
        output.print_warning(omission)
    if changed := [plan for plan in plans if plan.has_changes]:
        changes = [line for plan in changed for line in (*describe_plan(host, plan), "")]
        risks = [f"{plan.name}: {risk}" for plan in changed for risk in list_plan_risks(plan)]
        risks += list_team_risks(directory, plans)
        confirm_changes(changes, risks, yes=yes, default=True, width=80)
    is_admitted = all(plan.is_admitted for plan in plans)
    signing = None if is_admitted else open_steward(invocation, host, passphrase_file)
    record_user_environment(host)
    outcomes = list(zip(plans, add_team(host, plans, signing), strict=True))
    is_unattended = yes or invocation.json
    if not is_unattended:
        ask_missing_secrets(host, plans)
    agents = [
        _finish_agent(plan, added, imports[plan.name], yes=is_unattended, prefix=f"{plan.name}: ")
        for plan, added in outcomes
    ]
    value = {"agents": agents, "omissions": omissions}
    output.print_committed(invocation, value, lambda: _format_added(outcomes))


def _finish_agent(
    plan: AgentPlan, added: AddedAgent, imported: ServerImport, *, yes: bool, prefix: str = ""
) -> dict[str, object]:
    """Try a stored agent's servers, print its warnings after a prefix, and return its JSON."""
    host, name = plan.request.host, plan.name
    missing_logins = ask_missing_logins(host, plan, yes=yes)
    servers = finish_servers(host, plan, imported, yes=yes)
    warnings = [*added.warnings, *imported.list_warnings()]
    omissions = list(map(str, list_omissions(plan.config)))
    warnings += list_engine_warnings(plan.config, plan.request)
    omissions += list_folder_omissions(plan.config)
    omissions += (gap for path in plan.config.write_folders for gap in list_snapshot_gaps(path))
    missing_keys = plan.config.list_missing_keys(load_connection_secrets(plan.folder))
    warnings += (describe_missing_secret(name, key) for key in missing_keys)
    warnings += (describe_missing_login(name, connection) for connection in missing_logins)
    obstacles = [finding.describe() for finding in check_runner(host, name, plan.config)]
    for warning in (*omissions, *warnings, *obstacles):
        output.print_warning(prefix + warning)
    return dump_agent_config(plan.config) | {
        "name": name,
        "host": host.name,
        "reads_linked_insights": plan.config.reads_linked_insights,
        "answers_linked": plan.config.answers_linked,
        "changed": plan.has_changes,
        "missing_secrets": missing_keys,
        "missing_logins": missing_logins,
        "obstacles": obstacles,
        "omissions": omissions,
        "servers": servers,
        "admitted": added.admit_command is None,
        "admit_command": added.admit_command,
        "approval": added.approval and added.approval.id,
        "created_files": added.created_files,
    }


@group.command(
    "remove",
    short_help="Remove an agent, and keep its directory.",
    examples=["peer agent remove research"],
)
@click.argument("name")
@YES_OPTION
@passphrase_option
def remove_command(
    invocation: Invocation, name: str, yes: bool, passphrase_file: str | None
) -> None:
    """Stop the agent NAME and end its membership. Its directory is kept.

    Its key, messages, turns and snapshots are deleted here. Repeat the command on your other
    machines to delete their copies. On the agent's standby, it ends only the standby.

    Note: `peer agent log NAME` still lists its changing calls. The name can be added again.
    """
    name = parse_name(name)
    host = open_host(invocation, "remove agents")
    if member := find_spared_agent(host, name):
        _remove_standby(invocation, host, member, passphrase_file)
        return
    removal = plan_removal(host, name, fetch_presence)
    if removal.is_copy:
        changes = [f"delete this machine's copy of the files, messages and turns of {name}"]
        confirm_changes(changes, ["it may be the last copy"], yes=yes, default=False, width=80)
    signing = open_steward(invocation, host, passphrase_file) if removal.member_keys else None
    remove_agent(host, removal, signing)
    needs_steward = removal.member_keys and signing is None
    revoke_command = f"peer member revoke {name}" if needs_steward else None
    value = {
        "name": name,
        "directory": removal.directory,
        "dropped_messages": len(removal.unanswered),
        "copy_machines": list(removal.copy_machines),
        "revoke_command": revoke_command,
    }
    lines = [f"{output.bold(name)} is removed"]
    if removal.new_host:
        lines = [f"{output.bold(name)} is removed here, and continues on {removal.new_host}"]
    if removal.is_copy:
        lines = [f"this machine's copy of {output.bold(name)} is deleted"]
    if removal.directory:
        lines.append(shorten_paths(f"its files stay in {removal.directory}"))
    if removal.unanswered:
        count = format_count(
            len(removal.unanswered), "unanswered message was", "unanswered messages were"
        )
        lines.append(f"{count} dropped:")
        for message in removal.unanswered:
            line = f"{message.id[:8]} from {host.short_name(message.author)}: {get_text(message)}"
            lines.append(f"  {one_line(output.sanitize_line(line), 78)}")
    if revoke_command:
        lines.append("its key is deleted here; to revoke it, run this where the steward's key is:")
        lines.append(f"  {revoke_command}")
        if (member := get_authorization(host).find_member(name)) and (spare := member.spare):
            lines.append(f"until then, its standby {spare.host} keeps its spare key and secrets")
    if machines := ", ".join(removal.copy_machines):
        lines.append(f"any copy on {machines} stays until you repeat this command there")
    output.print_committed(invocation, value, lambda: lines)


def _remove_standby(
    invocation: Invocation, host: LocalPeer, member: Member, passphrase_file: str | None
) -> None:
    name = member.name
    command = remove_standby(host, member, open_steward(invocation, host, passphrase_file))
    value: dict[str, object] = {
        "name": name,
        "directory": None,
        "dropped_messages": 0,
        "copy_machines": [],
        "revoke_command": command,
        "standby": host.name,
    }
    lines = [
        f"{host.name} is no longer the standby of {output.bold(name)}",
        "its spare key and its secrets are deleted here, and its copy stays",
    ]
    if member.host != host.name:
        lines.append(f"to remove {name} itself, run this on {member.host}")
    if command:
        lines.append("its key was missing, so it is listed until a steward runs:")
        lines.append(f"  {command}")
    output.print_committed(invocation, value, lambda: lines)


def _confirm_unconfined_answers(plan: AgentPlan, *, is_confirmed: bool, yes: bool) -> AgentPlan:
    """Return the plan with its runner confirmed, for which `--yes` is not enough (CAUSE-143)."""
    if not plan.config.needs_answer_confirmation:
        return plan
    if not is_confirmed:
        if yes or not is_terminal(sys.stdin):
            raise HumanNeededError(
                f"{plan.name}: nothing was changed, because {UNCONFINED_ANSWERS}",
                "accept that with --answer-unconfined, or set answer_linked = 0 in agent.toml",
            )
        change = f"let {plan.name} answer linked clusters without a sandbox"
        confirm_changes([change], [UNCONFINED_ANSWERS], yes=False, default=False, width=80)
    config = replace(plan.config, confirmed_runner=plan.config.runner)
    return replace(plan, definition=replace(plan.definition, config=config))


def _format_added(outcomes: Sequence[tuple[AgentPlan, AddedAgent]]) -> Iterator[str]:
    """Yield the state of each agent, and the next step."""
    for plan, added in outcomes:
        yield from _format_state(plan, added)
    for schedule in {added.schedule for _, added in outcomes if added.schedule}:
        yield f"this machine now syncs {schedule}, which wakes its agents"
    if approvals := [added.approval for _, added in outcomes if added.approval]:
        yield from (each.obstacle for each in approvals if each.obstacle)
        yield from (note for each in approvals if each.state == "approved" for note in each.notes)
        if ids := [each.id for each in approvals if each.state != "approved" and not each.obstacle]:
            yield f"next: peer approve {' '.join(ids)}"
    elif commands := [added.admit_command for _, added in outcomes if added.admit_command]:
        subject = "each" if commands[1:] else "it"
        yield f"{subject} starts by itself once you run this where the steward's key is:"
        yield from (f"  {command}" for command in commands)
    else:
        yield f"next: {_suggest_command([plan for plan, _ in outcomes])}"


def _suggest_command(plans: Sequence[AgentPlan]) -> str:
    """Return the command that gets a first answer: a chat if an agent has a model."""
    if partner := next((plan for plan in plans if plan.config.engines), None):
        return f"peer chat {partner.name}"
    return f"peer send {plans[0].name} hello --wait answer"


def _format_state(plan: AgentPlan, added: AddedAgent) -> Iterator[str]:
    name = plan.name
    if added.admit_command:
        yield f"{output.bold(name)} is waiting to be admitted"
    elif not plan.is_admitted:
        yield f"{output.bold(name)} is now an agent"
    else:
        yield f"{output.bold(name)} is {'unchanged' if plan.config == plan.previous else 'updated'}"
    if added.created_files:
        files = ", ".join(added.created_files)
        yield shorten_paths(f"wrote {files} in {plan.config.directory}")
    elif plan.definition.original not in (b"", plan.definition.content):
        yield shorten_paths(f"edited {DEFINITION_FILE} in {plan.config.directory}")
