"""Find what would keep an agent from working on its standby (STANDBY-2)."""

from __future__ import annotations

from collections.abc import Iterator

from peer.agents import identities
from peer.agents.connections.login_store import list_missing_logins
from peer.agents.definition.connections import describe_missing_secret
from peer.agents.definition.engine_keys import check_runner
from peer.agents.definition.oauth import describe_missing_login
from peer.agents.moving.plan import MovePlan, plan_move
from peer.agents.replication.copies import find_copy
from peer.agents.standby.grants import list_wider_grants
from peer.agents.standby_record import STANDBY_PROBLEM, Standby
from peer.home import keys
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import load_connection_secrets
from peer.home.text import format_count
from peer.platform.shell import quote_argument
from soma_protocol import HOUR_MS
from soma_protocol.errors import ShareError, SomaError
from soma_protocol.governance.documents import Member
from soma_protocol.records import replace


def check_standby(host: LocalPeer, member: Member, standby: Standby) -> Standby:
    """Return a record with present obstacles and wider grants. They are checked at least hourly."""
    copy = find_copy(host, member.name)
    secrets = sorted(load_connection_secrets(identities.get_agent_folder(host, member.name)))
    states = [(entry.key, entry.state) for entry in member.keys]
    hour = host.clock.wall_ms() // HOUR_MS
    facts = ascii((copy and (copy.epoch, copy.version), secrets, states, hour))
    if facts == standby.checked and not standby.obstacles:
        return standby
    try:
        plan = plan_move(host, member, standby.directory, compares_files=False)
    except ShareError:
        raise
    except SomaError as error:
        return replace(standby, obstacles=(str(error),), wider_grants=(), checked=facts)
    return replace(review_plan(host, standby, plan), checked=facts)


def review_plan(host: LocalPeer, standby: Standby, plan: MovePlan) -> Standby:
    """Return a record with the obstacles and the wider grants of a plan."""
    return replace(
        standby,
        obstacles=tuple(dict.fromkeys(_list_obstacles(host, standby, plan))),
        wider_grants=tuple(list_wider_grants(standby.confirmed, plan)),
    )


def _list_obstacles(host: LocalPeer, standby: Standby, plan: MovePlan) -> Iterator[str]:
    member, config = plan.member, plan.config
    name, folder = member.name, identities.get_agent_folder(host, member.name)
    if standby.key not in keys.list_public_keys(folder):
        yield f"its spare key is missing; run `{format_command(standby)}` again"
    elif member.get_key_state(standby.key) is None:
        yield f"its spare key is not listed yet; a steward must run `peer member admit {name}`"
    if member.host != host.name and member.get_key_state(plan.copy.key) != "active":
        yield f"no copy has arrived from {member.host} yet"
    yield from plan.problems
    if not plan.problems:  # These would repeat them.
        yield from (finding.describe() for finding in check_runner(host, name, config))
    missing_keys = config.list_missing_keys(load_connection_secrets(folder))
    yield from (describe_missing_secret(name, key) for key in missing_keys)
    missing_logins = list_missing_logins(replace(host, folder=folder), config.connections)
    yield from (describe_missing_login(name, connection) for connection in missing_logins)


def format_command(standby: Standby) -> str:
    """Return the command that prepares a standby again."""
    return f"peer agent move {standby.name} {quote_argument(standby.directory)} --standby"


def list_problems(standby: Standby) -> list[str]:
    """Return each reason why a standby is not ready, with its fix."""
    problems = [*standby.obstacles]
    if standby.wider_grants:
        count = format_count(len(standby.wider_grants), "change")
        problems.append(f"{count} of its grants must be confirmed; run `{format_command(standby)}`")
    return problems


def record_problem(host: LocalPeer, standby: Standby) -> None:
    """Warn the owner while a standby is not ready. Requires a transaction."""
    name, now_ms = standby.name, host.clock.wall_ms()
    if problems := list_problems(standby):
        cause, _, remedy = problems[0].partition("; ")
        text = f"{host.name} is not ready to take over {name}: {cause}"
        remedy = remedy or f"see `peer agent show {name}`"
        host.home.problems.open_or_update(STANDBY_PROBLEM, "warn", text, remedy, now_ms, name)
    else:
        host.home.problems.resolve(STANDBY_PROBLEM, now_ms, name)
