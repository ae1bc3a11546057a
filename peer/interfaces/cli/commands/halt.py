"""`peer halt`, which also signs while the shared folder is unavailable."""

from __future__ import annotations

from peer.home.storage.paths import list_identities
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.operation_commands import build_command, print_operation_result
from peer.interfaces.cli.signing import open_key_ring, open_signing_with_ring
from peer.interfaces.formatting.output import print_note
from peer.interfaces.operations.halt import halt
from soma_protocol.errors import NotFoundError


def _halt(invocation: Invocation, passphrase_file: str | None, **arguments: object) -> None:
    try:
        ring = open_key_ring(invocation, passphrase_file)
    except NotFoundError as error:
        if not list_identities(invocation.home, "peers", errors=[]):
            raise
        raise NotFoundError(
            f"{error}. To stop this machine's agents without a key, run `peer agent pause --all`"
        ) from error
    signing = open_signing_with_ring(invocation, ring, is_halt=True)
    try:
        result = halt.run(signing, arguments)
    except NotFoundError:
        if not (notes := invocation.advance_joins()):  # The scope may be a waiting joiner.
            raise
        for note in notes:
            print_note(note)
        result = halt.run(signing, arguments)
    print_operation_result(invocation, result)


command = build_command(halt, _halt)
