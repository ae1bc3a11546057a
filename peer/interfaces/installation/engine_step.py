"""The step of `peer setup` that installs the sandbox, and checks the engines' logins."""

from __future__ import annotations

import os

from peer.engines.connect.connector import list_connectors
from peer.engines.readiness import NO_AGENT, check_agents
from peer.engines.sandbox.doctor import check_sandbox
from peer.engines.sandbox.launch import SRT_PACKAGE, tools_directory
from peer.engines.sandbox.probe import find_missing_programs
from peer.engines.settings import ACP_AGENTS, CUSTOM_ENGINES, WORK
from peer.home.config.settings import load_settings
from peer.interfaces.installation.setup_steps import SetupResult, SetupStep
from peer.platform.programs import find_program


class EngineSetup(SetupStep):
    """Makes sure that there is an engine, and a sandbox for it."""

    def plan(self, folder: str | None, *, may_ask: bool) -> None:
        """List the parts of the sandbox that are missing, and the lack of any engine."""
        settings = load_settings(folder, os.environ)
        has_engine = settings[CUSTOM_ENGINES] or settings[ACP_AGENTS]
        if not has_engine and not any(find_program(agent.name) for agent in list_connectors()):
            self.missing.append(NO_AGENT.text)
        for problem in find_missing_programs() if settings[WORK].sandbox == "on" else ():
            if problem.is_installable:
                directory = tools_directory()
                self.changes.append(f"install the sandbox ({SRT_PACKAGE}) with npm in {directory}")
            else:
                self.missing.append(f"for the sandbox, {problem.description}; {problem.remedy}")

    def apply(self, folder: str, result: SetupResult) -> None:
        """Install the sandbox if possible, and test it."""
        peers = [(folder, result.identity)]
        result.fields["sandbox"] = False
        with result.attempt("sandbox", "the sandbox is not installed"):
            findings = list(check_sandbox(peers))
            if fix := next((finding.fix for finding in findings if finding.fix), None):
                fix()
                findings = list(check_sandbox(peers))
            problems = [finding for finding in findings if finding.severity != "ok"]
            result.todo += [
                problem._replace(text=f"sandbox {problem.text}") for problem in problems
            ]
            if findings and not problems:
                result.fields["sandbox"] = True
                result.working.append(("sandbox", "passed its test"))

    def check(self, folder: str, result: SetupResult) -> None:
        """Report the engines that the service cannot use."""
        result.todo[:0] = check_agents([(folder, result.identity)])
        result.is_blocked |= NO_AGENT in result.todo
        logins = {f"login {agent.name}" for agent in list_connectors() if find_program(agent.name)}
        if logins and logins <= {finding.check for finding in result.todo}:
            result.is_blocked = True
