"""Unlock a steward's key and open a signing session for a command.

A new key is protected by the keychain if there is one. A passphrase comes from a named file,
stdin or a terminal prompt. It is never read from an argument or the environment,
where other processes could see it. A summary of each document is printed on stderr before the
document is signed.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import partial
from typing import Any

import click

from peer.home import keychain, keys, lock
from peer.home.clock import SystemClock, SystemEntropy
from peer.home.local_peer import open_peer
from peer.home.secret_files import clean_pasted_secret
from peer.home.shared_folder import guard_without_exit, open_share, start_watchdog
from peer.home.storage.paths import expand_user_path
from peer.home.validation import parse_scope
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import context_option
from peer.interfaces.cli.prompts import review_pasted_secret
from peer.interfaces.cli.visitors import open_as_visitor
from peer.interfaces.formatting import output
from peer.membership.stewards.charters import list_charters
from peer.membership.stewards.describe import WarningLine
from peer.membership.stewards.halts import resolve_scope
from peer.membership.stewards.move_network import have_all_followed
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.steward_keys import StewardKeys, adopt_next_key, discard_unused_entry
from peer.membership.stewards.store import FolderArchive
from peer.platform.encoding import decode_bytes, find_byte_order_mark
from peer.platform.terminal import is_terminal
from peer.trust.governance.goals import load_effective_charters
from soma_protocol.errors import HomeError, HumanNeededError, UsageError
from soma_protocol.governance.documents import Charter

MAX_PASSPHRASE_BYTES = 4_096
_GIVEN_PASSPHRASE_KEY = "peer.cli.given_passphrase"
_ROOT_KEY_FOLDER_KEY = "peer.cli.root_key"

# This supplies an offline root key to the command's signing session.
root_key_option = context_option(
    "--root-key",
    _ROOT_KEY_FOLDER_KEY,
    metavar="DIR",
    type=expand_user_path,
    help="Folder to which `peer steward offline` moved your root key",
)
passphrase_option = click.option(
    "--passphrase-file",
    metavar="F",
    type=expand_user_path,
    help="File with the passphrase of your key; - is stdin",
)
scope_option = click.option(
    "--scope", metavar="S", help="For a peer, a cluster or a region  [default: the network]"
)


def new_passphrase_options(command: Any) -> Any:
    """Add the options that choose the passphrase of a new steward key, or no passphrase."""
    file_option = click.option(
        "--passphrase-file",
        metavar="F",
        type=expand_user_path,
        help="Protect the key with the passphrase in this file, not with the keychain",
    )
    no_passphrase_option = click.option(
        "--no-passphrase", is_flag=True, help="Store the key unencrypted; only for tests"
    )
    return no_passphrase_option(file_option(command))


def load_charters(invocation: Invocation, scope: str | None) -> tuple[list[Charter], str]:
    """Load the effective charters and resolve a `--scope` value.

    A steward's home reads the shared folder. A peer's home uses the state of its last tick.

    Args:
        invocation: Selects the home and the network.
        scope: The scope as typed, or None for the whole network.

    Returns:
        The charters and the resolved scope.
    """
    if visited := open_as_visitor(invocation):
        return list(list_charters(visited.catalog)), parse_scope(scope or "*")
    role, folder, identity = invocation.find_network_identity()
    if role == "stewards":
        signing = open_documents(invocation)
        return list_charters(signing.load_readable_catalog()), resolve_scope(signing, scope)

    peer = open_peer(folder, identity)
    resolved_scope = peer.full_address(scope) if scope == peer.name else parse_scope(scope or "*")
    return list(load_effective_charters(peer.home, identity.network)), resolved_scope


def open_key_ring(invocation: Invocation, passphrase_file: str | None) -> StewardKeys:
    """Return the selected steward's keys, which are unlocked on first use."""
    folder, identity = invocation.steward()
    return StewardKeys(
        invocation.home,
        folder,
        identity,
        partial(_obtain_passphrase, file=passphrase_file),
        prefers_passphrase=passphrase_file is not None,
    )


def open_signing(invocation: Invocation, passphrase_file: str | None) -> SigningSession:
    """Open a session that signs documents as the selected steward."""
    return open_signing_with_ring(invocation, open_key_ring(invocation, passphrase_file))


def open_documents(invocation: Invocation) -> SigningSession:
    """Open a read-only session on the steward's documents, without taking the signing lock."""
    return open_signing_with_ring(invocation, open_key_ring(invocation, None), read_only=True)


def open_signing_with_ring(
    invocation: Invocation,
    ring: StewardKeys,
    *,
    read_only: bool = False,
    allow_offline: bool = False,
    is_halt: bool = False,
) -> SigningSession:
    """Open a session that signs documents as a steward, with keys that are already loaded.

    The session holds the steward's signing lock until the click context closes, so each document
    builds on the previous one. A pending new key is used once the effective root names it.

    Args:
        invocation: Selects the steward.
        ring: The steward's keys.
        read_only: Skip the lock and the follow-up work on exit.
        allow_offline: Allow signing while the shared folder is unavailable, as a reset needs to.
        is_halt: Also wait neither for a hung folder, nor for another command that it blocks.
    """
    folder, identity = invocation.steward()
    # A halt builds on no other document.
    if not read_only and (not is_halt or keys.has_next_key(folder)):
        hold_signing_lock(folder, identity.name)
    clock = SystemClock()
    backend = open_share(identity.share, identity.name, home=invocation.home)
    guard = partial(guard_without_exit, location=identity.share) if is_halt else start_watchdog
    share = guard(backend, clock=clock)
    signing = SigningSession(
        invocation.home,
        identity,
        FolderArchive(folder),
        share,
        clock,
        ring.unlock,
        SystemEntropy(),
        print_signing_preview,
        allow_offline=allow_offline or is_halt,
    )
    if root_key_folder := click.get_current_context().meta.get(_ROOT_KEY_FOLDER_KEY):
        signing.root_signer = ring.unlock_offline_key(root_key_folder)
    if keys.has_next_key(folder):
        root = signing.load_catalog().trust.root
        try:
            adopt_next_key(signing, ring, root)
        except HumanNeededError:
            if not read_only:  # Reading needs no key.
                raise
    if not read_only:
        click.get_current_context().call_on_close(lambda: _warn_about_rosters(signing))
        click.get_current_context().call_on_close(lambda: _warn_about_unreached_folders(signing))
    return signing


def hold_signing_lock(folder: str, steward: str) -> None:
    """Keep other commands from signing or changing a steward's keys until this command ends."""
    wait_message = f"waiting for another command that is signing as {steward}"
    signing_lock = lock.wait_for_lock(
        folder, lock.SIGNING_LOCK, lambda: output.print_note(wait_message)
    )
    with suppress(HomeError):  # A full disk must not prevent a halt.
        click.get_current_context().with_resource(signing_lock)


def _warn_about_rosters(signing: SigningSession) -> None:
    """Warn if a cluster key was not replaced."""
    for text in signing.key_warnings:
        output.print_warning(output.sanitize_line(text))


def _warn_about_unreached_folders(signing: SigningSession) -> None:
    """Warn if an order or root could not be written to a shared folder that peers may still use."""
    if not signing.unreachable_locations:
        return

    locations = output.sanitize_line(", ".join(sorted(signing.unreachable_locations)))
    if signing.signed_root is not None:
        output.print_note(
            f"peer: could not write the new root to {locations}; a peer that still uses it must "
            "run `peer join` with the current folder"
        )
    elif signing.is_offline or not have_all_followed(signing):
        output.print_note(
            f"peer: could not write the order to {locations}, so peers that still use it will not "
            "see the order; list them with `peer network show`, and repeat the command once the "
            "folder is writable"
        )


def print_signing_preview(lines: list[str], heading: str = "signing:") -> None:
    """Print the summary of a document that is about to be signed on stderr."""
    output.print_note(heading)
    for text in lines:
        line = f"  {output.sanitize_line(text)}"
        output.print_note(output.style_error(line) if isinstance(text, WarningLine) else line)


def print_signing_warnings(lines: list[str]) -> None:
    """Print only the warnings of such a summary, for a command that describes its own change."""
    for line in lines:
        if isinstance(line, WarningLine):
            output.print_note(output.style_error(output.sanitize_line(line)))


def predict_protection(*, no_passphrase: bool, file: str | None) -> str:
    """Return "keychain", "passphrase" or "none": the choice that `obtain_new_secret` would make.

    Raises:
        UsageError: The options conflict, or a passphrase is needed and cannot be asked for.
    """
    _check_new_key_options(no_passphrase, file)
    if no_passphrase:
        return "none"
    if file is None:
        if keychain.is_keychain_available():
            return "keychain"
        _require_terminal("no keychain is available", "--passphrase-file")
    return "passphrase"


def obtain_new_secret(
    home: str, steward: str, *, no_passphrase: bool, file: str | None
) -> keys.KeySecret:
    """Return the secret for a new steward key: as the options say, or else the default one.

    Args:
        home: The home that will hold the key.
        steward: The steward's name, for the prompt.
        no_passphrase: Whether `--no-passphrase` was given, for which the result is None.
        file: The value of `--passphrase-file`.

    Raises:
        UsageError: The options conflict, or a passphrase is needed and cannot be asked for.
    """
    _check_new_key_options(no_passphrase, file)
    if no_passphrase:
        return None
    return _read_given_passphrase(file) or obtain_default_secret(home, steward, "--passphrase-file")


def obtain_default_secret(home: str, steward: str, option: str) -> keys.KeySecret:
    """Create a secret in the keychain, or ask for a new passphrase if that fails.

    The entry is deleted again if no key in `home` uses it when the command ends. The other
    arguments and the errors are those of `ask_new_passphrase`.
    """
    try:
        secret = keychain.create_secret(SystemEntropy())
    except keychain.KeychainError as error:
        return ask_new_passphrase(steward, error.problem, option)
    click.get_current_context().call_on_close(partial(discard_unused_entry, home, secret.entry))
    return secret


def make_key_portable(ring: StewardKeys, steward: str, file: str | None) -> None:
    """Give a key that the keychain protects a passphrase, before it is copied off this machine."""
    reason = "a backup must work without this keychain"
    ring.make_portable(
        lambda: (
            _read_given_passphrase(file) or ask_new_passphrase(steward, reason, "--passphrase-file")
        ),
        SystemEntropy(),
    )


def ask_new_passphrase(steward: str, reason: str, option: str) -> bytes:
    """Ask for a new passphrase twice.

    Args:
        steward: The steward's name.
        reason: A clause that says why a passphrase is needed.
        option: The option with which a script supplies it.

    Raises:
        UsageError: Standard input is not a terminal.
    """
    _require_terminal(reason, option)
    entered = click.prompt(
        f"New passphrase for the key of {steward} ({reason})",
        hide_input=True,
        confirmation_prompt=True,
        err=True,
    )
    return review_pasted_secret(str(entered)).encode()


def _require_terminal(reason: str, option: str) -> None:
    if not is_terminal(sys.stdin):
        raise UsageError(
            f"your key needs a passphrase, because {reason}",
            f"run this at a terminal, or give {option} F",
        )


def _check_new_key_options(no_passphrase: bool, file: str | None) -> None:
    if no_passphrase and file is not None:
        raise UsageError("--no-passphrase and --passphrase-file cannot be combined; use only one")


def read_passphrase(path: str) -> bytes:
    """Read a passphrase from a file, or from stdin for `-`, without BOM and trailing newline.

    Raises:
        UsageError: The file is unreadable, a terminal, empty or too long.
    """
    label = "stdin" if path == "-" else path
    if path == "-" and is_terminal(sys.stdin):
        raise UsageError("stdin is a terminal; omit --passphrase-file to be prompted instead")
    try:
        with click.open_file(path, "rb") as file:
            # This allows for UTF-16, with a byte order mark and CRLF.
            data: bytes = file.read(2 * (MAX_PASSPHRASE_BYTES + 4))
    except OSError as error:
        raise UsageError(f"cannot read {label} ({error.strerror}); check the path") from error
    # A passphrase need not be text, and a guess could differ between versions.
    if find_byte_order_mark(data) and not (decoded := decode_bytes(data)).is_damaged:
        data = decoded.text.encode()
    passphrase = data.removesuffix(b"\n").removesuffix(b"\r")
    if not passphrase or len(passphrase) > MAX_PASSPHRASE_BYTES:
        raise UsageError(f"{label} must contain a passphrase of 1 to {MAX_PASSPHRASE_BYTES} bytes")
    # The same file opens the key or the backup later, so it can be neither refused nor changed.
    if extras := clean_pasted_secret(passphrase.decode(errors="replace"))[1]:
        output.print_warning(f"the passphrase in {label} has {extras}, which counts as part of it")
    return passphrase


def _read_given_passphrase(file: str | None) -> bytes | None:
    """Read the passphrase from the given file, or return None if there is none."""
    if file is None:
        return None
    # A pipe can be read only once.
    given: dict[str, bytes] = click.get_current_context().meta.setdefault(_GIVEN_PASSPHRASE_KEY, {})
    if file not in given:
        given[file] = read_passphrase(file)
    return given[file]


def _obtain_passphrase(label: str, file: str | None) -> bytes:
    """Get the passphrase of an existing key, prompting for it if no source was given."""
    if (given := _read_given_passphrase(file)) is not None:
        return given
    if not is_terminal(sys.stdin):
        raise HumanNeededError(
            f"{label} is encrypted; give --passphrase-file F, or run this at a terminal"
        )
    return str(
        click.prompt(
            f"Passphrase of {label.removeprefix('the key of ')}", hide_input=True, err=True
        )
    ).encode()
