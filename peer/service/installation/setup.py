"""Plan and apply a machine's setup: its agents, its sandbox, its service and its schedule.

Every step is idempotent, and a failed one does not stop the others. The result comes from the
checks of `peer doctor`, so a part counts as working only if it was seen to work.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field

from peer.extensions.engines.connect.connector import Connector
from peer.extensions.engines.readiness import NO_AGENT, check_agents
from peer.extensions.engines.sandbox.doctor import check_sandbox
from peer.extensions.engines.sandbox.launch import SRT_PACKAGE, tools_directory
from peer.extensions.engines.sandbox.probe import find_missing_programs
from peer.extensions.engines.settings import ACP_AGENTS, CUSTOM_ENGINES, WORK
from peer.extensions.sessions.connect.connect import connect_agent
from peer.extensions.sessions.connect.connections import list_installed_agents
from peer.extensions.sessions.connect.manual_steps import check_search_path, list_manual_steps
from peer.extensions.sessions.export import record_program_directories
from peer.interfaces.api.runtime import RuntimeApi
from peer.interfaces.locator import Locator
from peer.kernel.base.agent_access import FORMER_HOME
from peer.kernel.base.agent_config import find_host_folder
from peer.kernel.base.config.settings import load_settings, resolve_settings
from peer.kernel.base.config.settings_editor import save_setting
from peer.kernel.base.git_remote.access import describe_unattended_problem
from peer.kernel.platform.programs import find_program
from peer.kernel.storage.location import diagnose_network_drive
from peer.kernel.storage.paths import Identity, get_identity_dir, list_identities
from peer.service.doctor.schedule import check_schedules
from peer.service.findings import Finding, finding_critical, finding_warn
from peer.service.installation.network import NetworkChoice, is_local_share
from peer.service.installation.uninstall import set_aside_local_network
from peer.service.scheduling import install, service, systemd
from peer.service.scheduling.crontab import is_cron_running
from peer.service.scheduling.environment import record_user_environment
from peer.service.scheduling.host import Host
from peer.service.scheduling.select import find_installed_scheduler
from peer.trust.governance.squads import list_own_machines
from peer.trust.membership.pending_join import PendingJoin, check_join
from soma_protocol.errors import SomaError
from soma_protocol.records import record

_NO_GIT = finding_warn("git", "git is not installed, and tasks need it", "install git")


@record
class SetupPlan:
    """The changes that a setup will make.

    Attributes:
        network: The network.
        agents: The programs to connect.
        scheduler: The name of the system's scheduler, or None if it has none.
        changes: A description of each change.
        missing: The prerequisites that only the user can provide, each with its remedy.
        learns: The user's new decision on learning from sessions, or None if there is none.
    """

    network: NetworkChoice
    agents: list[Connector]
    scheduler: str | None
    changes: list[str]
    missing: list[str]
    learns: bool | None = None


@dataclass
class SetupResult:
    """The outcome of a setup.

    Attributes:
        identity: This machine's peer.
        fingerprint: The fingerprint of its key, or None if the first sync failed.
        agents: The connected programs.
        has_sandbox: Whether the sandbox passed its test.
        has_service: Whether the service has completed a tick, or stands by for `peer run`.
        cron: The schedule of the watchdog, or None if it does not work.
        has_own_machines: Whether the peer is one of several machines of its owner.
        pending: Set while the admitter of its invitation has not decided.
        failures: The steps that were attempted and failed.
        todo: The problems that are left for the user.
    """

    identity: Identity
    fingerprint: str | None = None
    agents: list[Connector] = field(default_factory=list)
    has_sandbox: bool = False
    has_service: bool = False
    cron: str | None = None
    has_own_machines: bool = False
    pending: PendingJoin | None = None
    failures: list[Finding] = field(default_factory=list)
    todo: list[Finding] = field(default_factory=list)

    @contextmanager
    def attempt(self, check: str, failure: str) -> Iterator[None]:
        """Record an error in the block as a failure of `check`, after the words `failure`."""
        try:
            yield
        except (SomaError, OSError) as error:
            self.failures.append(finding_critical(check, f"{failure}: {error}", ""))


def plan_setup(home: str, network: NetworkChoice) -> SetupPlan:
    """List the changes and the missing prerequisites for a home, without changing anything."""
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
    agents = list_installed_agents()
    changes += [
        f"connect {agent.title}: tools, hooks and permissions in {agent.directory.resolve()}"
        for agent in agents
    ]
    missing = [] if find_program("git") else [_NO_GIT.text]
    folder = None
    scheduler = None
    if identity := network.identity:
        folder = get_identity_dir(home, "peers", identity.address, identity.network)
        scheduler = find_installed_scheduler(folder, identity)
    settings = load_settings(folder, os.environ)
    has_engine = settings[CUSTOM_ENGINES] or settings[ACP_AGENTS]
    if not has_engine and not any(find_program(agent.name) for agent in agents):
        missing.insert(0, NO_AGENT.text)
    uses_sandbox = settings[WORK].sandbox == "on"
    for problem in find_missing_programs() if uses_sandbox else ():
        if problem.is_installable:
            changes.append(f"install the sandbox ({SRT_PACKAGE}) with npm in {tools_directory()}")
        else:
            missing.append(f"for the sandbox, {problem.description}; {problem.remedy}")
    scheduler = scheduler or install.find_scheduler_name()
    if scheduler is None:
        changes.append("start a background service")
        missing.append("no scheduler can restart the service after a reboot; install cron")
    else:
        changes.append(f"start a background service, and add a {scheduler} job that watches it")
    if scheduler == "cron" and not is_cron_running():
        missing.append("cron is not running; run `sudo service cron start`")
    if scheduler == "systemd" and not systemd.is_lingering(Host(os.environ)):
        changes.append("keep the service running after you log out (loginctl enable-linger)")
    return SetupPlan(network, agents, scheduler, changes, missing)


def needs_learning_consent(home: str, plan: SetupPlan) -> bool:
    """Return whether there are agents to learn from, and the user has not decided on that yet."""
    folder = None
    if identity := plan.network.identity:
        folder = get_identity_dir(home, "peers", identity.address, identity.network)
    origins = {setting.name: setting.origin for setting in resolve_settings(folder, os.environ)}
    return bool(plan.agents) and origins["memory.learn"] == "default"


def apply_setup(home: str, plan: SetupPlan, identity: Identity) -> SetupResult:
    """Apply a plan to the peer `identity`, which has entered its network in the home `home`."""
    result = SetupResult(identity)
    folder = get_identity_dir(home, "peers", identity.address, identity.network)
    if plan.network.replaces_local:
        set_aside_local_network(home)
    locator = Locator(home=home, network=identity.share, name=identity.name, environment={})
    if plan.learns is not None:
        with result.attempt("learning", "the setting memory.learn is not saved"):
            save_setting(folder, "memory.learn", "yes" if plan.learns else "no")
    for agent in plan.agents:
        with result.attempt(f"connect {agent.name}", f"{agent.title} is not connected"):
            connect_agent(locator, agent, dry_run=False)
            result.agents.append(agent)
            result.todo += list_manual_steps(agent)
    if result.agents:
        result.todo += check_search_path()
    with result.attempt("sandbox", "the sandbox is not installed"):
        _install_sandbox(folder, result)
    with (
        result.attempt("sync", "the first sync failed"),
        closing(RuntimeApi(folder, identity, exit_on_hang=True)) as peer,
    ):
        record_user_environment(peer.local)
        record_program_directories(peer.local)
        if action := peer.tick().required_action:
            result.failures.append(finding_critical("sync", action, ""))
        else:
            result.pending = check_join(peer.local)
        result.identity = peer.local.identity  # The tick may have followed a move.
        result.fingerprint = peer.local.fingerprint
        result.has_own_machines = bool(list_own_machines(peer.local))
    with result.attempt("service", "the service is not installed"):
        _install_service(home, folder, plan.scheduler, result)
    result.todo[:0] = check_agents([(folder, result.identity)])
    if not find_program("git"):
        result.todo.append(_NO_GIT)
    elif describe_unattended_problem(result.identity.share):
        text = "the remote needs your SSH agent or a token, which a scheduler lacks"
        remedy = "give this machine a deploy key (docs/guides/git.md)"
        result.todo.append(finding_warn("git login", text, remedy))
    if problem := diagnose_network_drive(home):
        result.todo.append(finding_warn("home", problem, "move it to a local disk"))
    return result


def _install_sandbox(folder: str, result: SetupResult) -> None:
    peers = [(folder, result.identity)]
    findings = list(check_sandbox(peers))
    if fix := next((finding.fix for finding in findings if finding.fix), None):
        fix()
        findings = list(check_sandbox(peers))
    problems = [finding for finding in findings if finding.severity != "ok"]
    result.todo += [finding._replace(text=f"sandbox {finding.text}") for finding in problems]
    result.has_sandbox = bool(findings) and not problems


def _install_service(home: str, folder: str, scheduler: str | None, result: SetupResult) -> None:
    identity = result.identity
    for job in install.list_installed_jobs(home):
        if not os.path.isdir(job.folder):
            with suppress(SomaError):  # The checks below report it.
                job.remove()
    if service.read_service_status(folder).error:
        service.stop_service(folder)  # The cause may have been in its environment.
    cron = None
    if scheduler is None:
        install.start_unscheduled_service(home, folder, identity)
    else:
        cron, _ = install.install_default_schedule(
            home, folder, identity, None, scheduler, daemon=True
        )
    if scheduler == "systemd":
        systemd.enable_lingering(Host(os.environ), home)
    result.has_service = service.wait_for_service(folder).state in ("syncing", "standby")
    for finding in check_schedules(home, [(folder, identity)]):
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
