"""List the obstacles to an agent's work on its standby (STANDBY-2).

The check starts programs, so a tick repeats it only after a change of the facts that are cheap to
read, or after some time. The owner's commands repeat it at once while there is a problem.
"""

from __future__ import annotations

import hashlib
import os
import re
import stat
from collections.abc import Iterator
from itertools import pairwise

from peer.agents import identities
from peer.agents.connections.login_store import list_missing_logins
from peer.agents.definition.config import AgentConfig
from peer.agents.definition.connections import describe_missing_secret
from peer.agents.definition.engine_keys import check_runner
from peer.agents.definition.engine_logins import describe_shell_login, load_logins, use_logins
from peer.agents.definition.engine_options import find_engine_problem, parse_engine
from peer.agents.definition.oauth import describe_missing_login
from peer.agents.moving.plan import MovePlan, plan_move
from peer.agents.replication.copies import find_copy
from peer.agents.standby.grants import list_wider_grants
from peer.agents.standby_record import (
    Standby,
    find_standby,
    list_standbys,
    save_standby,
)
from peer.agents.standby_status import describe_unlisted_key, format_command, list_problems
from peer.engines.selection.engines import get_engine, lacks_login
from peer.home import keys, marks
from peer.home.agent_facts import list_agent_folders
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import list_token_files, load_connection_secrets
from peer.home.storage import state_keys
from peer.home.storage.paths import get_share_directory
from peer.platform.drives import is_inside
from peer.platform.programs import find_program
from peer.platform.shell import HAS_WINDOWS_SHELLS, split_script
from peer.platform.system import get_user_id
from peer.trust.approvals.kinds import request_update
from peer.trust.governance.authorization import get_authorization
from soma_protocol import HOUR_MS
from soma_protocol.errors import ShareError, SomaError
from soma_protocol.governance.documents import Member
from soma_protocol.records import replace
from soma_registry import layout

_RETRY_MS = 10 * 60_000  # A tick looks this often for a fix that no command has seen.
_JOINS = ("|", "&&")
# After these, only a shell could tell which words are programs, and where it looks for them.
_OPAQUE_SYNTAX = r"""[\\'"#;\n]|<<|PATH="""
_SHELL_WORDS = frozenset(
    """
    alias break case cd command continue echo eval exec exit export false for function hash if local
    printf pwd read readonly return set shift source test time trap true type ulimit umask unset
    until wait while
    """.split()  # noqa: SIM905 - a literal would take one line for each word
)


def check_standby(host: LocalPeer, member: Member, standby: Standby) -> Standby:
    """Return a record with present obstacles and wider grants. They are checked at least hourly."""
    standby = replace(standby, is_scheduled=is_scheduled(host))
    facts = _read_facts(host, member)
    if standby.checked == _make_stamp(host, facts, standby):
        return standby
    try:
        plan = plan_move(host, member, standby.directory, compares_files=False)
        standby = review_plan(host, standby, plan)
    except ShareError:
        raise
    except SomaError as error:
        standby = replace(standby, obstacles=(str(error),), wider_grants=())
    return replace(standby, checked=_make_stamp(host, facts, standby))


def recheck_standbys(host: LocalPeer, *, only_unready: bool = False) -> list[Standby]:
    """Check a machine's standbys now, and store and return their records.

    Raises:
        ShareError: The shared folder cannot be read.
    """
    records = []
    for stored in list_standbys(host):
        member, standby = get_authorization(host).find_member(stored.name), stored
        if member and (list_problems(stored) or not (only_unready and stored.checked)):
            standby = check_standby(host, member, replace(stored, checked=""))
        if standby != stored:
            with host.home.transaction(durable=False):
                if find_standby(host, stored.name) == stored:  # A tick may have changed it.
                    save_standby(host, standby)
        if list_problems(standby) != list_problems(stored):
            request_update(host)
        records.append(standby)
    return records


def is_scheduled(host: LocalPeer) -> bool:
    """Return whether the owner has set up a job or a service that ticks a machine."""
    folder = host.folder or ""
    is_marked = marks.has_mark(folder, marks.SCHEDULED)
    return host.identity.is_simulated or is_marked or marks.is_served(folder)


def _read_facts(host: LocalPeer, member: Member) -> object:
    copy = find_copy(host, member.name)
    folder = identities.get_agent_folder(host, member.name)
    return (
        copy and (copy.epoch, copy.version),
        sorted(list_token_files(folder)),
        [(entry.key, entry.state) for entry in member.keys],
        list_agent_folders(host.folder),
        host.home.state.list_suffixes(state_keys.STANDBY),
    )


def _make_stamp(host: LocalPeer, facts: object, standby: Standby) -> str:
    period = host.clock.wall_ms() // (_RETRY_MS if standby.obstacles else HOUR_MS)
    return hashlib.sha256(ascii((facts, standby.obstacles, period)).encode()).hexdigest()[:16]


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
        yield describe_unlisted_key(name)
    if member.host != host.name and member.get_key_state(plan.copy.key) != "active":
        yield f"no copy has arrived from {member.host} yet; wait for the next tick there"
    yield from (text if "; " in text else f"{text}; create it" for text in plan.problems)
    if host.identity.is_simulated:  # Its engines and services are scripted.
        return
    if not plan.problems:  # These would repeat them.
        yield from (finding.describe() for finding in check_runner(host, name, config))
    yield from _list_engine_logins(host, name, config)
    for program in _list_programs(config):
        if not find_program(program):
            command = format_command(standby)  # It records the shell's PATH.
            yield f"the program {program} is missing; install it, and run `{command}`"
    missing_keys = config.list_missing_keys(load_connection_secrets(folder))
    yield from (describe_missing_secret(name, key) for key in missing_keys)
    missing_logins = list_missing_logins(replace(host, folder=folder), config.connections)
    yield from (describe_missing_login(name, connection) for connection in missing_logins)
    yield from filter(None, [find_shared_directory(host, name, standby.directory)])
    yield from _check_shared_folder(host, name)


def find_shared_directory(host: LocalPeer, name: str, directory: str) -> str:
    """Return the problem and the fix if another standby of a machine would use a directory."""
    for other in list_standbys(host):
        overlaps = is_inside(directory, other.directory) or is_inside(other.directory, directory)
        if overlaps and other.name != name:
            return (
                f"{other.name} would work in {other.directory} after a takeover; choose a "
                f"directory of its own, such as ~/agents/{name}"
            )
    return ""


def _list_engine_logins(host: LocalPeer, name: str, config: AgentConfig) -> list[str]:
    """Return the problems of each list of engines in which none is logged in."""
    folder = identities.get_agent_folder(host, name)
    problems = {}
    with use_logins(folder):
        for entry in config.all_engines:
            engine = parse_engine(entry).engine
            if find_engine_problem(host, engine):  # The plan names it.
                continue
            if problem := describe_shell_login(host, name, engine, {*load_logins(folder)}):
                problems[entry] = problem
            elif lacks_login(host, engine):
                command = get_engine(host, engine).login_command
                problems[entry] = f"{engine} is not logged in; run `{command}`"
    choices = [config.engines, *(routine.engines for routine in config.routines)]
    return [problems[each[0]] for each in choices if each and problems.keys() >= {*each}]


def _list_programs(config: AgentConfig) -> list[str]:
    """Return the programs that an agent's commands look up on PATH. The plan checks their paths."""
    words = [each.mcp_command[0] for each in config.connections if each.mcp_command]
    scripts = (config.command, *(routine.when for routine in config.routines))
    for script in () if HAS_WINDOWS_SHELLS else scripts:
        starts = [
            word for before, word in pairwise(["|", *split_script(script)]) if before in _JOINS
        ]
        if re.search(r"\(\)|\|\|", script):  # It defines functions, or has a fallback.
            continue
        is_plain = not re.search(_OPAQUE_SYNTAX, script) and {".", "source"}.isdisjoint(starts)
        words += (word for word in starts[: None if is_plain else 1] if word not in _SHELL_WORDS)
    return [word for word in words if re.fullmatch(r"\w[\w.+-]*", word)]


def _check_shared_folder(host: LocalPeer, name: str) -> Iterator[str]:
    """Yield an obstacle if `claim_shared_folder` would fail."""
    root = get_share_directory(host.identity.share)
    path = os.path.join(root or "", layout.peer_folder(name))
    if not root or not os.path.isdir(path) or os.access(path, os.W_OK):
        return
    parent = os.path.dirname(path)
    status = os.stat(parent)
    is_protected = status.st_mode & stat.S_ISVTX and status.st_uid != get_user_id()
    if is_protected or not os.access(parent, os.W_OK):
        yield (
            f"this account cannot write {path}; let it write there, as the account of the "
            "agent's host must too"
        )
