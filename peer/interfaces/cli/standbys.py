"""`peer agent move --standby`: prepare this machine to take over an agent (STANDBY-2)."""

from __future__ import annotations

from collections.abc import Iterator

from peer.agents.admission import find_admitter
from peer.agents.connections.login_store import has_login, list_missing_logins
from peer.agents.moving.plan import MovePlan, plan_move
from peer.agents.replication.receive import receive_copies
from peer.agents.standby.preparation import open_stand_in, require_other_host
from peer.agents.standby.readiness import (
    find_shared_directory,
    recheck_standbys,
)
from peer.agents.standby_status import describe_unlisted_key, list_problems
from peer.engines.environment import record_user_environment
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import load_connection_secrets
from peer.home.text import Row
from peer.interfaces.cli.hosts import open_steward
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.logins import ask_for_standby
from peer.interfaces.cli.prompts import confirm_changes
from peer.interfaces.formatting import output
from peer.interfaces.formatting.moves import (
    describe_preparation,
    list_copy_risks,
    list_move_warnings,
)
from peer.interfaces.installation.agents import add_standby
from soma_protocol.errors import UsageError
from soma_protocol.governance.documents import Member


def prepare_takeover(
    invocation: Invocation,
    host: LocalPeer,
    member: Member,
    directory: str,
    *,
    yes: bool,
    passphrase_file: str | None,
) -> None:
    """Confirm an agent's grants, make its spare key, ask for its secrets, and print the result."""
    name = member.name
    require_other_host(host, member)
    if problem := find_shared_directory(host, name, directory):
        raise UsageError(problem)
    receive_copies(host)
    plan = plan_move(host, member, directory)
    changes = describe_preparation(host, plan)
    confirm_changes(changes, list_copy_risks(plan), yes=yes, default=True, width=80)
    record_user_environment(host)
    standby, added = add_standby(host, plan, open_steward(invocation, host, passphrase_file))
    with open_stand_in(host, standby) as agent:
        if not (yes or invocation.json):
            ask_for_standby(agent, host, plan.config)
        missing_secrets = plan.config.list_missing_keys(load_connection_secrets(agent.folder))
        missing_logins = list_missing_logins(agent, plan.config.connections)
        warnings = [*added.warnings, *list_move_warnings(plan), *_list_servers(agent, plan)]
    standby = next((each for each in recheck_standbys(host) if each.name == name), standby)
    problems = list_problems(standby)
    if not standby.is_scheduled:  # Its obstacle says the same.
        warnings = [warning for warning in warnings if warning not in added.warnings]
    for warning in (each for each in warnings if each not in problems):
        output.print_warning(warning)
    value = {
        "name": name,
        "host": member.host,
        "standby": host.name,
        "directory": directory,
        "is_ready": not problems,
        "obstacles": problems,
        "missing_secrets": missing_secrets,
        "missing_logins": missing_logins,
        "admitted": added.admit_command is None,
        "admit_command": added.admit_command,
    }
    output.print_committed(invocation, value, lambda: _format_result(value, find_admitter(host)))


def _list_servers(agent: LocalPeer, plan: MovePlan) -> Iterator[str]:
    """Yield a warning for each remote MCP server of which only a call shows if it needs a login."""
    for server in plan.config.connections:
        if server.may_log_in and not (server.oauth or has_login(agent, server)):
            command = f"peer agent secret {agent.name} {server.name}"
            yield f"if {server.name} needs a login, run `{command}` on this machine too"


def _format_result(value: Row, admitter: str) -> Iterator[str]:
    name, machine = output.bold(value["name"]), value["standby"]
    if value["is_ready"]:
        yield f"{machine} is ready to take over {name} from {value['host']}"
        return
    unlisted = describe_unlisted_key(value["name"])
    if obstacles := [each for each in value["obstacles"] if each != unlisted]:
        yield f"{machine} is not ready to take over {name} yet:"
        yield from (f"  ! {output.sanitize_line(obstacle)}" for obstacle in obstacles)
    else:
        yield f"{machine} is ready to take over {name} once its spare key is listed"
    if value["admit_command"]:
        if admitter:
            yield f"{admitter} lists the spare key at its next tick; if it cannot, run there:"
        else:
            yield "to list the spare key, a steward must run:"
        yield f"  {value['admit_command']}"
    yield "`peer status` shows when it is ready"
