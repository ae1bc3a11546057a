"""Plan and apply a machine's setup: its steps, its service and its schedule.

Every step is idempotent, and a failed one does not stop the others. The result comes from the
checks of `peer doctor`, so a part counts as working only if it was seen to work.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import closing, suppress

from peer.engines.environment import build_rehearsal_environment, record_user_environment
from peer.home import marks
from peer.home.agent_access import FORMER_HOME
from peer.home.agent_facts import find_host_folder
from peer.home.findings import finding_critical, finding_warn
from peer.home.git_remote.access import describe_unattended_problem
from peer.home.storage.location import diagnose_network_drive
from peer.home.storage.paths import Identity, get_identity_dir, list_identities
from peer.interfaces.api.peer import Peer
from peer.interfaces.installation.engine_step import EngineSetup
from peer.interfaces.installation.network import NetworkChoice, is_local_share
from peer.interfaces.installation.setup_steps import SETUP_STEPS, SetupResult, SetupStep
from peer.interfaces.installation.uninstall import set_aside_local_network
from peer.membership.pending_join import check_join
from peer.platform.programs import find_program
from peer.service.doctor.schedule import check_schedule
from peer.service.scheduling import install, service, systemd
from peer.service.scheduling.crontab import is_cron_running
from peer.service.scheduling.host import Host
from peer.trust.policy import list_own_machines
from soma_protocol.errors import SomaError
from soma_protocol.records import record

_NO_GIT = finding_warn("git", "git is not installed, and agents need it for undo", "install git")


@record
class SetupPlan:
    """The changes that a setup will make.

    Attributes:
        network: The network.
        steps: The steps of the extensions and of the engines.
        scheduler: The name of the system's scheduler, or None if it has none.
        changes: A description of each change.
        missing: The prerequisites that only the user can provide, each with its remedy.
    """

    network: NetworkChoice
    steps: list[SetupStep]
    scheduler: str | None
    changes: list[str]
    missing: list[str]


def plan_setup(
    home: str, network: NetworkChoice, options: Mapping[str, object], *, may_ask: bool
) -> SetupPlan:
    """List the changes and the missing prerequisites for a home, without changing anything.

    `options` and `may_ask` are passed to each `SetupStep`.
    """
    verb = {"create": "create a", "keep": "keep the"}.get(network.action, "join the")
    changes = [f"{verb} network in {network.share}, as {network.name}"]
    if network.replaces_local:
        former_home = os.path.join(home, FORMER_HOME)
        changes.append(f"stop the local network and its tasks; keep its data in {former_home}")
        changes += [
            f"stop the agent {agent.name}, until you add its directory again"
            for agent_folder, agent in list_identities(home, "peers")
            if find_host_folder(agent_folder) and is_local_share(home, agent.share)
        ]
    folder = None
    if identity := network.identity:
        folder = get_identity_dir(home, "peers", identity.address, identity.network)
    step_types = (*reversed(SETUP_STEPS.load_all()), EngineSetup)
    steps = [step_type(home, options) for step_type in step_types]
    missing = [] if find_program("git") else [_NO_GIT.text]
    for step in steps:
        step.plan(folder, may_ask=may_ask)
        changes += step.changes
        missing += step.missing
    scheduler = None
    with suppress(SomaError):
        scheduler = install.select_scheduler(home).name
    if scheduler is None:
        changes.append("start a background service")
        missing.append("no scheduler can restart the service after a reboot; install cron")
    else:
        changes.append(f"start a background service, and add a {scheduler} job that watches it")
    if scheduler == "cron" and not is_cron_running():
        missing.append("cron is not running; run `sudo service cron start`")
    if scheduler == "systemd" and not systemd.is_lingering(Host(os.environ)):
        changes.append("keep the service running after you log out (loginctl enable-linger)")
    return SetupPlan(network, steps, scheduler, changes, missing)


def apply_setup(home: str, plan: SetupPlan, identity: Identity) -> SetupResult:
    """Apply a plan to the peer `identity`, which has entered its network in the home `home`."""
    result = SetupResult(identity)
    folder = get_identity_dir(home, "peers", identity.address, identity.network)
    if plan.network.replaces_local:
        set_aside_local_network(home)
    for step in plan.steps:
        step.apply(folder, result)
    with (
        result.attempt("sync", "the first sync failed"),
        closing(Peer(folder, identity, exit_on_hang=True)) as peer,
    ):
        record_user_environment(peer.local)
        if action := peer.tick().required_action:
            result.failures.append(finding_critical("sync", action, ""))
        else:
            result.pending = check_join(peer.local)
        result.identity = peer.local.identity  # The tick may have followed a move.
        result.fingerprint = peer.local.fingerprint
        result.has_own_machines = bool(list_own_machines(peer.local))
    with result.attempt("service", "the service is not installed"):
        _install_service(home, folder, plan.scheduler, result)
    for step in reversed(plan.steps):
        step.check(folder, result)
    environment = build_rehearsal_environment(home)
    if not find_program("git"):
        result.todo.append(_NO_GIT)
        result.is_blocked = True
    elif describe_unattended_problem(result.identity.share, environment):
        text = "the remote needs your SSH agent or a token, which end with your login session"
        remedy = "give this machine a deploy key (docs/guides/machines.md)"
        result.todo.append(finding_warn("git login", text, remedy))
    if problem := diagnose_network_drive(home):
        result.todo.append(finding_warn("home", problem, "move it to a local disk"))
    return result


def _install_service(home: str, folder: str, scheduler: str | None, result: SetupResult) -> None:
    if service.read_service_status(folder).error:
        service.stop_service(home)  # The cause may have been in its environment.
    cron = None
    if scheduler is None:
        install.save_schedule(folder, None)
    else:
        cron = install.install_schedule(folder, None, scheduler).every
    if scheduler == "systemd":
        systemd.enable_lingering(Host(os.environ), home)
    marks.set_mark(folder, marks.ENABLED)
    service.revive_service(home)
    result.has_service = service.wait_for_service(folder).state == "syncing"
    for finding in check_schedule(home, [(folder, result.identity)]):
        is_service = finding.check.endswith("service")
        if is_service and finding.severity != "ok":
            result.has_service = False
            result.failures.append(finding._replace(remedy=""))
        elif is_service and not result.has_service:
            result.todo.append(finding_warn(finding.check, "the service has not synced yet", ""))
        elif finding.severity != "ok":
            result.todo.append(finding)
        elif not is_service:
            result.cron = cron
