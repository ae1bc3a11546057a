"""The logins of engines and the sandbox, in the service and in a machine's setup."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator

from peer.home.agent_facts import find_host_folder
from peer.home.findings import Findings
from peer.home.local_peer import LocalPeer
from peer.service.hooks import Identities, ServiceHooks, UninstallStep


class EngineServiceHooks(ServiceHooks):
    """The hooks of this extension."""

    def diagnose(self, home: str, identities: Identities) -> Findings:
        from peer.engines.readiness import check_agents
        from peer.engines.sandbox.doctor import check_sandbox

        yield from check_sandbox([entry for entry in identities if not find_host_folder(entry[0])])
        yield from check_agents(identities)

    def apply_setting(
        self, open_peer: Callable[[], LocalPeer], name: str, value: str
    ) -> Iterator[str]:
        if name in ("work.light", "work.normal", "work.hard", "work.expose_login"):
            from peer.engines.selection.status import list_engine_programs

            known = list_engine_programs(open_peer())
            for agent in (entry.partition(":")[0] for entry in value.split()):
                if agent not in known:
                    yield f"warning: unknown engine {agent}; run `peer agent engines` to list them"

    def plan_uninstall(self, home: str) -> Iterator[UninstallStep]:
        from peer.engines.sandbox.launch import tools_directory
        from peer.platform.deletion import delete_tree

        if os.path.isdir(tools := tools_directory()):
            description = f"delete the sandbox in {tools}"
            yield UninstallStep(description, lambda: delete_tree(tools), is_shared=True)
