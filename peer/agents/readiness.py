"""Find what keeps the agents of a machine from working, for `peer doctor` and `peer restore`."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing, suppress

from peer.agents.connections.login_store import list_missing_logins
from peer.agents.definition.config import load_agent_config
from peer.agents.definition.engine_keys import check_runner
from peer.agents.definition.engine_options import find_engine_problem, parse_engine
from peer.agents.definition.oauth import describe_login_fix
from peer.agents.peers import open_host
from peer.agents.standby.readiness import recheck_standbys
from peer.agents.status import list_agents
from peer.agents.turns.limits import find_obstacle
from peer.engines.selection.engines import get_engine, lacks_login
from peer.home.agent_facts import find_host_folder
from peer.home.findings import Findings, finding_ok, finding_warn
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.secret_files import load_connection_secrets
from peer.home.storage import state_keys
from peer.home.storage.paths import Identity
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.home_peers import has_agents
from soma_protocol.errors import SomaError


def check_hosted_agents(identities: Iterable[tuple[str, Identity]]) -> Findings:
    """Check the agents among some peers, which are given with their directories (BACKUP-9)."""
    for folder, identity in identities:
        if find_host_folder(folder):
            with suppress(SomaError, ValueError):  # Other checks report a damaged agent.
                agent = open_peer(folder, identity)
                with closing(agent.home):
                    yield from _check_connections(agent)
                    yield from _check_turns(agent)


def check_standbys(identities: Iterable[tuple[str, Identity]]) -> Findings:
    """Check the machines among some peers as standbys, and their agents' standbys (STANDBY-2)."""
    for folder, identity in identities:
        if not find_host_folder(folder):
            with suppress(SomaError, ValueError):  # Other checks report a damaged peer.
                host = open_peer(folder, identity)
                with closing(host.home):
                    yield from _check_standbys(host)


def _check_standbys(host: LocalPeer) -> Findings:
    recheck_standbys(host)
    for agent in list_agents(host) if has_agents(host) else ():
        if standby := agent.standby:
            check, machine = f"standby {agent.name}", standby.machine
            if standby.is_ready:
                yield finding_ok(check, f"{machine} is ready to take over")
            for problem in standby.problems:
                cause, _, remedy = problem.partition("; ")
                place = f"on {machine}: " if standby.is_responding and machine != host.name else ""
                yield finding_warn(check, f"{machine} is not ready: {cause}", place + remedy)


def _check_connections(agent: LocalPeer) -> Findings:
    config, check = load_agent_config(agent.home), f"connections {agent.name}"
    for key in config.list_missing_keys(load_connection_secrets(agent.folder)):
        remedy = f"store it with `peer agent secret {agent.name} {key}`"
        yield finding_warn(check, f"the secret {key} is missing", remedy)
    for name in list_missing_logins(agent, config.connections):
        remedy = describe_login_fix(agent.name, name)
        yield finding_warn(check, f"the login to {name} is missing", remedy)


def _check_turns(agent: LocalPeer) -> Findings:
    check, verdict = f"turns {agent.name}", f"{agent.name} takes no turns"
    if not get_authorization(agent).may_act:
        yield finding_warn(check, f"{verdict}: it is halted, or not a member", "see `peer status`")
        return
    config = load_agent_config(agent.home)
    with open_host(agent) as host:
        failures = list(check_runner(host, agent.name, config))
        for name in dict.fromkeys(parse_engine(entry).engine for entry in config.all_engines):
            if not find_engine_problem(host, name) and lacks_login(host, name):
                text = f"{agent.name} cannot use {name}, which is not logged in"
                yield finding_warn(check, text, f"run `{get_engine(host, name).login_command}`")
        for routine in config.routines:
            problems = [find_engine_problem(host, parse_engine(e).engine) for e in routine.engines]
            if problems and all(problems):
                cause, _, remedy = problems[0].partition("; ")
                text = f"{agent.name} cannot run its routine {routine.name}: {cause}"
                yield finding_warn(check, text, remedy)
    yield from failures
    if failures:  # The error of the last turn would only repeat them.
        return
    obstacle, outage = find_obstacle(agent), agent.home.state.get(state_keys.AGENT_OUTAGE)
    if outage and outage in obstacle:  # The user may just have removed its cause.
        remedy = f"if that is solved, wait, or run `peer agent resume {agent.name}`"
        yield finding_warn(check, f"{agent.name} waits to repeat a failed turn ({outage})", remedy)
    elif obstacle:
        cause, _, remedy = obstacle.partition("; ")
        yield finding_warn(check, f"{verdict} now: {cause}", remedy)
