"""The logins of engines and the sandbox, in the service and in a machine's setup."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping

from peer.extensions.engines.state_keys import ENGINES_STAMP
from peer.home.agent_config import find_host_folder
from peer.home.findings import Findings
from peer.home.local_peer import LocalPeer
from peer.service.hooks import Identities, ServiceHooks, UninstallStep, VariableKind


class EngineServiceHooks(ServiceHooks):
    """The hooks of this extension."""

    def classify_variables(self, peer: LocalPeer | None) -> Mapping[str, VariableKind]:
        from peer.extensions.engines.interface.accounts import classify_variables

        return classify_variables(peer)

    def list_session_variables(self) -> Iterator[str]:
        from peer.extensions.engines.catalog import list_programs

        for program in list_programs():
            yield from (program.shell_variable, program.pid_variable, program.session_id_variable)
            prefixes = tuple(program.session_variable_prefixes)
            yield from (name for name in os.environ if name.startswith(prefixes))

    def record_environment(self, peer: LocalPeer, *, is_user_shell: bool) -> None:
        from peer.extensions.engines.sandbox.account_paths import record_account_paths
        from peer.extensions.engines.sandbox.indexes import record_index_variables

        record_account_paths(peer, os.environ)
        if is_user_shell:
            record_index_variables(peer)
            if peer.home.state.has(ENGINES_STAMP):
                with peer.home.transaction(durable=False):
                    peer.home.state.delete(ENGINES_STAMP)

    def diagnose(self, home: str, identities: Identities) -> Findings:
        from peer.extensions.engines.readiness import check_agents
        from peer.extensions.engines.sandbox.doctor import check_sandbox

        yield from check_sandbox([entry for entry in identities if not find_host_folder(entry[0])])
        yield from check_agents(identities)

    def apply_setting(
        self, open_peer: Callable[[], LocalPeer], name: str, value: str
    ) -> Iterator[str]:
        if name in ("work.light", "work.normal", "work.hard", "work.expose_login"):
            from peer.extensions.engines.selection.status import list_engine_programs

            known = list_engine_programs(open_peer())
            for agent in (entry.partition(":")[0] for entry in value.split()):
                if agent not in known:
                    yield f"warning: unknown engine {agent}; run `peer agent engines` to list them"

    def plan_uninstall(self, home: str) -> Iterator[UninstallStep]:
        from peer.extensions.engines.sandbox.launch import tools_directory
        from peer.platform.deletion import delete_tree

        if os.path.isdir(tools := tools_directory()):
            description = f"delete the sandbox in {tools}"
            yield UninstallStep(description, lambda: delete_tree(tools), is_shared=True)
