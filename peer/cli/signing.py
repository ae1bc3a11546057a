"""What commands need to sign as a steward: the key, how it is unlocked, and what is signed.

Rules: a passphrase comes from a file or a descriptor that was named, or from the terminal, never
from an argument or the environment, where others could read it. Nobody is asked who is not at a
terminal. What is about to be signed is told first, in plain words on stderr.
"""

from __future__ import annotations

import sys
from codecs import BOM_UTF8
from contextlib import suppress
from functools import partial
from io import FileIO
from typing import TYPE_CHECKING, Any

import click

from peer.cli.invocation import Invocation
from peer.core import keys, lock
from peer.core.clock import SystemClock, SystemEntropy
from peer.core.shared_folder import open_share, start_watchdog
from peer.formatting import output
from peer.stewards.describe import WARNING
from peer.stewards.keyring import KeyRing
from peer.stewards.signing import SigningSession
from peer.stewards.store import FolderArchive
from peer.storage.paths import expand_user_path
from soma_protocol.errors import HomeError, HumanNeededError, RuleError, SomaError, UsageError
from soma_protocol.names import check_scope

if TYPE_CHECKING:
    from soma_protocol.governance.documents import Charter

MAX_PASSPHRASE_BYTES = 4_096
_DESCRIPTOR_KEY = "peer.cli.passphrase"
_MAX_DESCRIPTOR = 2**31 - 1  # what an int of C holds


def passphrase_option(command: Any) -> Any:
    """`--passphrase-file F`, or `--passphrase-fd N`, which only this module sees."""
    return click.option(
        "--passphrase-file",
        metavar="F",
        type=expand_user_path,
        help="File with the passphrase of the steward's key",
    )(descriptor_option(command))


def descriptor_option(command: Any) -> Any:
    """`--passphrase-fd N`."""
    return click.option(
        "--passphrase-fd",
        metavar="N",
        type=click.IntRange(0, _MAX_DESCRIPTOR),
        expose_value=False,
        callback=_store_descriptor,
        help="Open descriptor with the passphrase, up to its end; 0 is stdin",
    )(command)


def new_passphrase_options(command: Any) -> Any:
    """The ways to say how a steward's new key is kept; see `new_passphrase`."""
    file = click.option(
        "--passphrase-file",
        metavar="F",
        type=expand_user_path,
        help="Encrypt it with the passphrase in this file",
    )
    none = click.option("--no-passphrase", is_flag=True, help="Store the steward's key unencrypted")
    return none(file(descriptor_option(command)))


def link_option(command: Any) -> Any:
    """`--link C`: a member who belongs to another cluster, too."""
    return click.option(
        "--link", metavar="C", help="It may bring knowledge from the cluster C, where it is, too"
    )(command)


def parse_scope(text: str) -> str:
    """A region, a cluster or an address; `*.eu` is the region eu."""
    found = text.removeprefix("*.")
    try:
        return check_scope(found)
    except RuleError as error:
        raise UsageError(f"{text[:80]!r} is no scope: {error.reason}") from error


def scope_option(command: Any) -> Any:
    """`--scope S`: a peer, a cluster or a region, else the whole network."""
    return click.option(
        "--scope", metavar="S", help="For a peer, a cluster or a region  [default: the network]"
    )(command)


def load_charters(
    invocation: Invocation, scope: str | None, *, applicable_only: bool = False
) -> tuple[list[Charter], str]:
    """The charters in force, and which scope is meant, for whoever of this home can tell.

    A steward's home looks at the shared folder; a peer's knows what its last tick knew, and with
    `mine` tells only what speaks for it.
    """
    from peer.governance.goals import load_effective_charters
    from peer.stewards.charters import read_charters
    from peer.stewards.halts import resolve_scope

    part, there, identity = invocation.find_network_identity()
    if part == "stewards":
        signing = open_documents(invocation)
        return read_charters(signing), resolve_scope(signing, scope)
    from peer.core.context import open_peer

    peer = open_peer(there, identity)
    named = peer.full_address(scope) if scope == peer.name else parse_scope(scope or "*")
    mine_only = peer.address if applicable_only else None
    return list(load_effective_charters(peer.home, identity.network, mine_only)), named


def _store_descriptor(ctx: click.Context, option: click.Parameter, value: int | None) -> None:
    if value is not None:
        ctx.meta[_DESCRIPTOR_KEY] = value


def _get_descriptor() -> int | None:
    found: int | None = click.get_current_context().meta.get(_DESCRIPTOR_KEY)
    return found


def open_key_ring(invocation: Invocation, passphrase_file: str | None) -> KeyRing:
    """The keys of the one steward of this home who fits."""
    _check_single_source(passphrase_file)
    folder, identity = invocation.steward()
    return KeyRing(
        invocation.home,
        folder,
        identity,
        lambda: _obtain_passphrase(identity.name, passphrase_file),
    )


def open_signing(invocation: Invocation, passphrase_file: str | None) -> SigningSession:
    """What signs for the one steward of this home who fits."""
    return open_signing_with_ring(invocation, open_key_ring(invocation, passphrase_file))


def open_documents(invocation: Invocation) -> SigningSession:
    """The same for whoever only reads what was signed, and need not wait for those who sign."""
    return open_signing_with_ring(invocation, open_key_ring(invocation, None), read_only=True)


def open_signing_with_ring(
    invocation: Invocation, ring: KeyRing, *, read_only: bool = False, allow_offline: bool = False
) -> SigningSession:
    """What signs for the steward whose keys these are.

    One command at a time, up to its end: whatever it signs is made over what was signed before. A
    new key that was asked for is used as soon as a root in force names it.
    """
    folder, identity = invocation.steward()
    if not read_only:
        said = f"another command signs as {identity.name}; this one waits for it"
        alone = lock.wait_for_lock(folder, lock.SIGNING_LOCK, lambda: output.print_note(said))
        with suppress(HomeError):  # a full disk must not keep a steward from halting anybody
            click.get_current_context().with_resource(alone)
    clock = SystemClock()
    share = start_watchdog(open_share(identity.share, identity.name), clock)
    signing = SigningSession(
        invocation.home,
        identity,
        FolderArchive(folder),
        share,
        clock,
        ring.unlock,
        SystemEntropy(),
        print_signing_preview,
        allow_offline=allow_offline,
    )
    if keys.has_next_key(folder):
        root = signing.load_catalog().trust.root
        signing.identity = ring.promote_next_key([steward.key for steward in root.stewards])
    if not read_only:
        click.get_current_context().call_on_close(
            lambda: _settle_invitations_on_exit(signing, folder)
        )
        click.get_current_context().call_on_close(lambda: _warn_about_unreached_folders(signing))
    return signing


def _warn_about_unreached_folders(signing: SigningSession) -> None:
    """Where an order did not get, whichever command gave it its last signature."""
    if not signing.unreachable_locations:
        return
    from peer.stewards.move_network import have_all_followed

    if signing.is_offline or not have_all_followed(signing):
        places = output.sanitize_line(", ".join(sorted(signing.unreachable_locations)))
        output.print_note(
            f"peer: the order could not be put into {places}, so peers that are still there do not"
            " hear of it; `peer network show` names them. Give it again once that can be written"
        )


def _settle_invitations_on_exit(signing: SigningSession, folder: str) -> None:
    """What is due for those who were invited, once the command has signed what it is for."""
    if not signing.has_signed or signing.is_offline:
        return
    signing.show = partial(
        print_signing_preview, heading="also to be signed, because of an open invitation:"
    )
    try:
        settle_invitations(signing, folder)
    except SomaError as error:  # the command itself is done; the next one tries again
        output.print_note(f"peer: invitations wait: {output.sanitize_line(str(error))}")


def format_pending_signatures(signing: SigningSession) -> list[str]:
    """A line where documents wait for this steward, after a command that took rights away."""
    from peer.stewards.cosigning import can_cosign, list_pending_documents

    count = sum(
        can_cosign(signing, one)
        for one in list_pending_documents(signing.load_catalog(), signing.clock.wall_ms())
    )
    many = output.format_count(count, "document waits", "documents wait")
    return [f"{many} for your signature; read first: `peer charter waiting`"] if count else []


def settle_invitations(
    signing: SigningSession, folder: str, cancel_name: str | None = None
) -> None:
    """See `peer.stewards.invitations.finalize_invitations`; what a person should know goes to stderr."""
    from peer.stewards.invitations import finalize_invitations

    for text in finalize_invitations(
        signing, folder, () if cancel_name is None else (cancel_name,)
    ):
        output.print_note(f"peer: {output.sanitize_line(text)}")


def print_signing_preview(lines: list[str], heading: str = "to be signed:") -> None:
    """What is about to be signed, on stderr."""
    output.print_note(heading)
    for text in lines:
        said = output.sanitize_line(text)
        output.print_note(f"  {output.style_error(said) if text.startswith(WARNING) else said}")


def obtain_new_passphrase(steward: str, *, no_passphrase: bool, file: str | None) -> bytes | None:
    """The passphrase of a new key, or None where the person wants none."""
    _check_single_source(file)
    descriptor = _get_descriptor()
    if no_passphrase and (file, descriptor) != (None, None):
        option = "--passphrase-fd" if file is None else "--passphrase-file"
        raise UsageError(f"--no-passphrase and {option} contradict each other")
    if no_passphrase:
        return None
    if (given := _read_given_passphrase(file)) is not None:
        return given
    if not sys.stdin.isatty():
        raise UsageError(
            "the steward's key needs a passphrase; give --passphrase-file F, --passphrase-fd N, or"
            " --no-passphrase"
        )
    typed = click.prompt(
        f"New passphrase for the key of {steward}",
        hide_input=True,
        confirmation_prompt=True,
        err=True,
    )
    return str(typed).encode()


def read_passphrase(source: str | int) -> bytes:
    """The passphrase in a file or a descriptor, without a byte order mark and the last newline."""
    what = f"descriptor {source}" if isinstance(source, int) else source
    try:
        # A descriptor belongs to whoever opened it: it is read, and left open.
        with open(source, "rb", buffering=0, closefd=not isinstance(source, int)) as file:
            if isinstance(source, int) and file.isatty():
                raise UsageError(f"{what} is a terminal; leave it out, and you are asked there")
            data = _read_limited(file)
    except OSError as error:
        check = "the path" if isinstance(source, str) else "that it is open for reading"
        raise UsageError(f"{what} cannot be read ({error.strerror}); check {check}") from error
    found = data.removeprefix(BOM_UTF8).removesuffix(b"\n").removesuffix(b"\r")
    if not found or len(found) > MAX_PASSPHRASE_BYTES:
        raise UsageError(f"{what} holds no passphrase of 1 to {MAX_PASSPHRASE_BYTES} bytes")
    return found


def _read_limited(file: FileIO) -> bytes:
    """Up to the end, or to more than any passphrase has; a pipe gives it in pieces."""
    data = b""
    while len(data) <= MAX_PASSPHRASE_BYTES + 2 and (piece := file.read(MAX_PASSPHRASE_BYTES)):
        data += piece
    return data


def _check_single_source(file: str | None) -> None:
    if file is not None and _get_descriptor() is not None:
        raise UsageError("--passphrase-file and --passphrase-fd contradict each other; give one")


def _read_given_passphrase(file: str | None) -> bytes | None:
    """What a file or a descriptor says; None where neither was named."""
    source = _get_descriptor() if file is None else file
    return None if source is None else read_passphrase(source)


def _obtain_passphrase(steward: str, file: str | None) -> bytes:
    if (given := _read_given_passphrase(file)) is not None:
        return given
    if not sys.stdin.isatty():
        raise HumanNeededError(
            f"the key of {steward} is encrypted; give --passphrase-file or --passphrase-fd, or run"
            " this at a terminal"
        )
    return str(click.prompt(f"Passphrase of {steward}", hide_input=True, err=True)).encode()
