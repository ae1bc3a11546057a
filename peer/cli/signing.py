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

from peer.cli import output
from peer.cli.where import Where
from peer.core import keys, lock
from peer.core.clock import SystemClock, SystemEntropy
from peer.core.share import open_share, watch
from peer.stewards.keyring import KeyRing
from peer.stewards.signed_documents import DocumentFolder
from peer.stewards.signing import Signing
from peer.stewards.words import WARNING
from peer.storage.paths import expanded
from protocol.errors import HomeError, HumanNeededError, RuleError, SomaError, UsageError
from protocol.names import check_scope

if TYPE_CHECKING:
    from protocol.governance.documents import Charter

passphrase_bytes_max = 4_096
_GIVEN = "peer.cli.passphrase"
_descriptor_max = 2**31 - 1  # what an int of C holds


def passphrase_option(command: Any) -> Any:
    """`--passphrase-file F`, or `--passphrase-fd N`, which only this module sees."""
    return click.option(
        "--passphrase-file",
        metavar="F",
        type=expanded,
        help="File with the passphrase of the steward's key",
    )(descriptor_option(command))


def descriptor_option(command: Any) -> Any:
    """`--passphrase-fd N`."""
    return click.option(
        "--passphrase-fd", metavar="N", type=click.IntRange(0, _descriptor_max),
        expose_value=False, callback=_keep,
        help="Open descriptor with the passphrase, up to its end; 0 is stdin",
    )(command)  # fmt: skip


def new_passphrase_options(command: Any) -> Any:
    """The ways to say how a steward's new key is kept; see `new_passphrase`."""
    file = click.option(
        "--passphrase-file", metavar="F", type=expanded,
        help="Encrypt it with the passphrase in this file",
    )  # fmt: skip
    none = click.option("--no-passphrase", is_flag=True, help="Store the steward's key unencrypted")
    return none(file(descriptor_option(command)))


def link_option(command: Any) -> Any:
    """`--link C`: a member who belongs to another cluster, too."""
    return click.option(
        "--link", metavar="C", help="It may bring knowledge from the cluster C, where it is, too"
    )(command)


def checked_scope(text: str) -> str:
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


def known_charters(
    where: Where, scope: str | None, *, mine: bool = False
) -> tuple[list[Charter], str]:
    """The charters in force, and which scope is meant, for whoever of this home can tell.

    A steward's home looks at the shared folder; a peer's knows what its last tick knew, and with
    `mine` tells only what speaks for it.
    """
    from peer.governance.goals import charters_in_force
    from peer.stewards.charters import read_charters
    from peer.stewards.halts import find_scope

    part, there, identity = where.anybody()
    if part == "stewards":
        signing = open_documents(where)
        return read_charters(signing), find_scope(signing, scope)
    from peer.core.context import open_peer

    peer = open_peer(there, identity)
    named = peer.full(scope) if scope == peer.name else checked_scope(scope or "*")
    mine_only = peer.address if mine else None
    return list(charters_in_force(peer.home, identity.network, mine_only)), named


def _keep(ctx: click.Context, option: click.Parameter, value: int | None) -> None:
    if value is not None:
        ctx.meta[_GIVEN] = value


def _descriptor() -> int | None:
    found: int | None = click.get_current_context().meta.get(_GIVEN)
    return found


def key_ring(where: Where, passphrase_file: str | None) -> KeyRing:
    """The keys of the one steward of this home who fits."""
    _check_one(passphrase_file)
    folder, identity = where.steward()
    return KeyRing(
        where.home, folder, identity, lambda: _passphrase(identity.name, passphrase_file)
    )


def open_signing(where: Where, passphrase_file: str | None) -> Signing:
    """What signs for the one steward of this home who fits."""
    return signing_of(where, key_ring(where, passphrase_file))


def open_documents(where: Where) -> Signing:
    """The same for whoever only reads what was signed, and need not wait for those who sign."""
    return signing_of(where, key_ring(where, None), reads=True)


def signing_of(where: Where, ring: KeyRing, *, reads: bool = False, halts: bool = False) -> Signing:
    """What signs for the steward whose keys these are.

    One command at a time, up to its end: whatever it signs is made over what was signed before. A
    new key that was asked for is used as soon as a root in force names it.
    """
    folder, identity = where.steward()
    if not reads:
        said = f"another command signs as {identity.name}; this one waits for it"
        alone = lock.awaited(folder, lock.SIGN, lambda: output.aside(said))
        with suppress(HomeError):  # a full disk must not keep a steward from halting anybody
            click.get_current_context().with_resource(alone)
    clock = SystemClock()
    share = watch(open_share(identity.share, identity.name), clock)
    signing = Signing(
        where.home,
        identity,
        DocumentFolder(folder),
        share,
        clock,
        ring.unlock,
        SystemEntropy(),
        show,
        may_be_away=halts,
    )
    if keys.has_next(folder):
        root = signing.known().trust.root
        signing.identity = ring.settle([steward.key for steward in root.stewards])
    if not reads:
        click.get_current_context().call_on_close(lambda: _settle_also(signing, folder))
        click.get_current_context().call_on_close(lambda: _tell_unreached(signing))
    return signing


def _tell_unreached(signing: Signing) -> None:
    """Where an order did not get, whichever command gave it its last signature."""
    if not signing.unreached:
        return
    from peer.stewards.move_network import have_all_followed

    if signing.is_away or not have_all_followed(signing):
        places = output.line(", ".join(sorted(signing.unreached)))
        output.aside(
            f"peer: the order could not be put into {places}, so peers that are still there do not"
            " hear of it; `peer network show` names them. Give it again once that can be written"
        )


def _settle_also(signing: Signing, folder: str) -> None:
    """What is due for those who were invited, once the command has signed what it is for."""
    if not signing.has_signed or signing.is_away:
        return
    signing.show = partial(show, heading="also to be signed, because of an open invitation:")
    try:
        settle_invitations(signing, folder)
    except SomaError as error:  # the command itself is done; the next one tries again
        output.aside(f"peer: invitations wait: {output.line(str(error))}")


def left_to_sign(signing: Signing) -> list[str]:
    """A line where documents wait for this steward, after a command that took rights away."""
    from peer.stewards.cosigning import is_mine, waiting

    count = sum(is_mine(signing, one) for one in waiting(signing.known(), signing.clock.wall_ms()))
    many = output.counted(count, "document waits", "documents wait")
    return [f"{many} for your signature; read first: `peer charter waiting`"] if count else []


def settle_invitations(signing: Signing, folder: str, over: str | None = None) -> None:
    """See `peer.stewards.invitations.settle`; what a person should know goes to stderr."""
    from peer.stewards.invitations import settle

    for text in settle(signing, folder, () if over is None else (over,)):
        output.aside(f"peer: {output.line(text)}")


def show(lines: list[str], heading: str = "to be signed:") -> None:
    """What is about to be signed, on stderr."""
    output.aside(heading)
    for text in lines:
        said = output.line(text)
        output.aside(f"  {output.bad(said) if text.startswith(WARNING) else said}")


def new_passphrase(steward: str, *, none: bool, file: str | None) -> bytes | None:
    """The passphrase of a new key, or None where the person wants none."""
    _check_one(file)
    descriptor = _descriptor()
    if none and (file, descriptor) != (None, None):
        option = "--passphrase-fd" if file is None else "--passphrase-file"
        raise UsageError(f"--no-passphrase and {option} contradict each other")
    if none:
        return None
    if (given := _given(file)) is not None:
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
            data = _read(file)
    except OSError as error:
        check = "the path" if isinstance(source, str) else "that it is open for reading"
        raise UsageError(f"{what} cannot be read ({error.strerror}); check {check}") from error
    found = data.removeprefix(BOM_UTF8).removesuffix(b"\n").removesuffix(b"\r")
    if not found or len(found) > passphrase_bytes_max:
        raise UsageError(f"{what} holds no passphrase of 1 to {passphrase_bytes_max} bytes")
    return found


def _read(file: FileIO) -> bytes:
    """Up to the end, or to more than any passphrase has; a pipe gives it in pieces."""
    data = b""
    while len(data) <= passphrase_bytes_max + 2 and (piece := file.read(passphrase_bytes_max)):
        data += piece
    return data


def _check_one(file: str | None) -> None:
    if file is not None and _descriptor() is not None:
        raise UsageError("--passphrase-file and --passphrase-fd contradict each other; give one")


def _given(file: str | None) -> bytes | None:
    """What a file or a descriptor says; None where neither was named."""
    source = _descriptor() if file is None else file
    return None if source is None else read_passphrase(source)


def _passphrase(steward: str, file: str | None) -> bytes:
    if (given := _given(file)) is not None:
        return given
    if not sys.stdin.isatty():
        raise HumanNeededError(
            f"the key of {steward} is encrypted; give --passphrase-file or --passphrase-fd, or run"
            " this at a terminal"
        )
    return str(click.prompt(f"Passphrase of {steward}", hide_input=True, err=True)).encode()
