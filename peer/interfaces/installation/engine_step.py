"""The step of `peer setup` that finds Ollama, installs the sandbox, and checks the logins."""

from __future__ import annotations

import os

from peer.engines import ollama
from peer.engines.connect.connector import list_connectors
from peer.engines.providers import list_enabled_providers, list_providers
from peer.engines.readiness import NO_AGENT, check_agents
from peer.engines.sandbox.doctor import check_sandbox
from peer.engines.sandbox.launch import SRT_PACKAGE, tools_directory
from peer.engines.sandbox.probe import find_missing_programs
from peer.engines.settings import ACP_AGENTS, CUSTOM_ENGINES, WORK
from peer.home.config.settings import Settings, load_settings
from peer.home.config.settings_editor import update_settings
from peer.interfaces.installation.setup_steps import SetupResult, SetupStep
from peer.platform.programs import find_program


class EngineSetup(SetupStep):
    """Makes sure that there is an engine, and a sandbox for it."""

    _ollama: ollama.OllamaServer | None = None  # A running one that no provider names yet.

    def plan(self, folder: str | None, *, may_ask: bool) -> None:
        """List the parts of the sandbox that are missing, and the lack of any engine."""
        settings = load_settings(folder, os.environ)
        self._plan_ollama(settings)
        has_provider = self._ollama or list_enabled_providers(settings)
        has_engine = settings[CUSTOM_ENGINES] or settings[ACP_AGENTS] or has_provider
        if not has_engine and not any(find_program(agent.name) for agent in list_connectors()):
            self.missing.append(NO_AGENT.text)
        for problem in find_missing_programs() if settings[WORK].sandbox == "on" else ():
            if problem.is_installable:
                directory = tools_directory()
                self.changes.append(f"install the sandbox ({SRT_PACKAGE}) with npm in {directory}")
            else:
                self.missing.append(f"for the sandbox, {problem.description}; {problem.remedy}")

    def _plan_ollama(self, settings: Settings) -> None:
        providers = list_providers(settings)
        if ollama.NAME in providers or (server := ollama.find_server()) is None:
            return
        if any(server.is_at(provider.url) for provider in providers.values()):
            return
        if server.models:
            self._ollama = server
            self.changes.append(
                f"add the engine {ollama.NAME}: the model {server.models[0]} at {server.url}"
            )
        else:
            self.missing.append(f"Ollama at {server.url} has no model; run `ollama pull MODEL`")

    def apply(self, folder: str, result: SetupResult) -> None:
        """Add a running Ollama, install the sandbox if possible, and test it."""
        if server := self._ollama:
            section, model = f"providers.{ollama.NAME}", server.models[0]
            with result.attempt(ollama.NAME, "Ollama is not added"):
                update_settings(folder, {f"{section}.url": server.url, f"{section}.model": model})
                result.working.append(("engine", f"{ollama.NAME}, with the model {model}"))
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
        if logins and not self._ollama and logins <= {finding.check for finding in result.todo}:
            result.is_blocked = True
