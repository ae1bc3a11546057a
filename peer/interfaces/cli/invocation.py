"""Select and open the peer that a command acts as.

The methods import the API on demand, so that frequent commands such as `peer send` and `peer inbox`
load only the parts that they use.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

from peer.bus.mail.hooks import MailHooks
from peer.engines.environment import refresh_connection
from peer.home.caller import TURN_VARIABLE, UNREGISTERED, Caller, get_agent_name
from peer.home.extension_points import list_hooks
from peer.home.storage.join_files import ADMITTER_FILE, REQUEST_FILE, list_marked_folders
from peer.interfaces.formatting.output import print_note
from peer.interfaces.handle import PeerHandle
from peer.interfaces.locator import Locator
from soma_protocol.errors import SomaError

if TYPE_CHECKING:
    from peer.home.local_peer import LocalPeer
    from peer.interfaces.api.peer import Peer


class Invocation(Locator):
    """The common options of one command: home, network, peer name and output format.

    Options that were not given fall back to the `PEER_` environment variables.

    Attributes:
        json: Whether `--json` was given.
    """

    def __init__(
        self,
        *,
        home: str | None,
        network: str | None,
        name: str | None,
        json: bool,
        allows_secrets: bool = False,
    ) -> None:
        super().__init__(home=home, network=network, name=name, environment=os.environ)
        self.json = json
        self._allows_secrets = allows_secrets

    def _show_migration(self, report: str) -> None:
        for line in report.splitlines():
            print_note(line)

    def refresh_environment(self) -> None:
        """Let background work follow a change of the shell's proxies, certificates or SSH agent."""
        with suppress(SomaError, OSError):  # The command reports an unusable home.
            refresh_connection(self.home)

    def advance_joins(self) -> list[str]:
        """Advance the joins that no daemon attends to, and return a note on each new member."""
        with suppress(SomaError, OSError):  # The command reports an unusable home.
            admitters = _omit_running(list_marked_folders(self.home, ADMITTER_FILE))
            joiners = _omit_running(list_marked_folders(self.home, REQUEST_FILE))
            if admitters or joiners:
                from peer.service.tick.joins import advance_joins

                return advance_joins(admitters, joiners)
        return []

    def open_peer(self, *, defer_key: bool = False) -> Peer:
        """Open the selected peer. The process exits if the shared folder hangs.

        With `defer_key`, the signing key is loaded only if the command signs something.
        """
        from peer.interfaces.api.peer import Peer

        peer = Peer(*self.identity(), exit_on_hang=True, defer_key=defer_key)
        return self._bind_caller(peer)

    def open_handle(self, *, defer_key: bool = False) -> PeerHandle:
        """Like `open_peer`, but without the methods of the Python API."""
        return self._bind_caller(
            PeerHandle(*self.identity(), exit_on_hang=True, defer_key=defer_key)
        )

    def _bind_caller[PeerT: PeerHandle](self, peer: PeerT) -> PeerT:
        """Tell an opened peer on whose behalf this command runs, and return the peer."""
        directory = None
        with suppress(OSError):  # The working directory may have been deleted.
            # A turn's insights are for the whole team, even if its directory is in a repository.
            directory = None if os.environ.get(TURN_VARIABLE) else os.getcwd()
        session_id = None
        if get_agent_name(peer.caller):
            session_ids = (hooks.find_calling_session(peer.home) for hooks in list_hooks(MailHooks))
            session_id = next(filter(None, session_ids), UNREGISTERED)
        peer.caller = Caller(session_id, directory, self._allows_secrets)
        return peer

    def open_context(self) -> LocalPeer:
        """Return the selected peer's internal context, for commands that `Peer` does not cover."""
        return self.open_handle().local


def _omit_running(folders: list[str]) -> list[str]:
    if not folders:
        return []
    from peer.home import lock

    return [folder for folder in folders if not lock.is_held(folder, lock.DAEMON_LOCK)]
