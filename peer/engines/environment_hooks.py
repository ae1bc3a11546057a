"""Record the variables and paths that agent programs need outside the user's shell."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping

from peer.engines.environment import EnvironmentHooks, VariableKind
from peer.engines.state_keys import ENGINES_STAMP
from peer.home.local_peer import LocalPeer


class EngineEnvironmentHooks(EnvironmentHooks):
    """The accounts, sessions and package indexes in the user's environment."""

    def classify_variables(self, peer: LocalPeer | None) -> Mapping[str, VariableKind]:
        from peer.engines.interface.accounts import classify_variables

        return classify_variables(peer)

    def list_session_variables(self) -> Iterator[str]:
        from peer.engines.catalog import list_programs

        for program in list_programs():
            yield from (program.shell_variable, program.pid_variable, program.session_id_variable)
            prefixes = tuple(program.session_variable_prefixes)
            yield from (name for name in os.environ if name.startswith(prefixes))

    def record_environment(self, peer: LocalPeer, *, is_user_shell: bool) -> None:
        from peer.engines.sandbox.account_paths import record_account_paths
        from peer.engines.sandbox.indexes import record_index_variables

        record_account_paths(peer, os.environ)
        if is_user_shell:
            record_index_variables(peer)
            if peer.home.state.has(ENGINES_STAMP):
                with peer.home.transaction(durable=False):
                    peer.home.state.delete(ENGINES_STAMP)
