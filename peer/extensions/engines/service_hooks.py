"""The logins of engines and the sandbox, in the service and in a machine's setup."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping

from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage import state_keys
from peer.service.hooks import ServiceHooks, VariableKind


class EngineServiceHooks(ServiceHooks):
    """The hooks of this extension."""

    def classify_variables(self, peer: LocalPeer) -> Mapping[str, VariableKind]:
        from peer.extensions.engines.base.accounts import classify_variables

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
            if peer.home.state.has(state_keys.ENGINES_STAMP):
                with peer.home.transaction(durable=False):
                    peer.home.state.delete(state_keys.ENGINES_STAMP)
