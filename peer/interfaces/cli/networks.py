"""Create and describe networks, for the commands that share these steps."""

from __future__ import annotations

from typing import Any

import click

from peer.engines.environment import build_rehearsal_environment
from peer.home.clock import SystemClock, SystemEntropy
from peer.home.git_remote.access import describe_unattended_problem
from peer.home.keys import read_protection
from peer.home.storage.paths import is_git_url
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.signing import obtain_new_secret
from peer.interfaces.formatting import output
from peer.interfaces.parameters import parse_name
from peer.membership.join import JoinResult, create_network_with_mailbox
from peer.membership.stewards.create_network import CreatedNetwork, check_not_a_network
from peer.trust.governance.pinning import format_root_fingerprint

NO_ENCRYPTION_OPTION = click.option(
    "--no-encryption", is_flag=True, help="Leave the shared folder permanently unencrypted"
)


def create_and_describe_network(
    invocation: Invocation,
    share: str,
    cluster: str,
    steward: str,
    *,
    no_passphrase: bool,
    passphrase_file: str | None,
    encrypted: bool,
) -> dict[str, Any]:
    """Create a network with one steward and that steward's own peer; return a JSON summary.

    Args:
        invocation: Selects the home.
        share: The new or empty shared folder.
        cluster: The address of the first cluster.
        steward: The steward's name.
        no_passphrase: Store the steward's key unencrypted.
        passphrase_file: A file with the key's passphrase. The default is the keychain or a prompt.
        encrypted: Whether the network encrypts its files.
    """
    steward = parse_name(steward)
    check_not_a_network(share)  # Fail before asking for a passphrase.
    secret = obtain_new_secret(
        invocation.home, steward, no_passphrase=no_passphrase, file=passphrase_file
    )
    created = create_network_with_mailbox(
        invocation.home,
        share,
        cluster,
        steward,
        secret,
        SystemClock(),
        SystemEntropy(),
        encrypted=encrypted,
    )
    print_git_notes(share)
    return network_to_json(created, share)


def print_git_notes(share: str) -> None:
    """If a shared folder is a git remote, state its limits and test an unattended push."""
    if not is_git_url(share):
        return
    output.print_note(
        "the git server sees who writes to whom, and anyone who can push can delete files; "
        "use a private repository that holds nothing else"
    )
    if problem := describe_unattended_problem(share, build_rehearsal_environment()):
        output.print_warning(problem)


def network_to_json(created: CreatedNetwork, share: str) -> dict[str, Any]:
    """Return the `--json` summary of a newly created network or cluster.

    Args:
        created: The new network.
        share: Its shared folder.
    """
    protection = read_protection(created.folder).kind
    return {
        "network": created.network,
        "root": format_root_fingerprint(created.network),
        "cluster": created.cluster,
        "steward": created.steward,
        "mailbox": created.steward,
        "share": share,
        "encrypted": protection != "none",
        "protection": protection,
        "key": created.folder,
    }


def warn_unverified_root(joined: JoinResult) -> None:
    """Warn that the network was trusted on first use, and explain how to verify its root.

    The suggested command is for the steward's machine, so no local options are added to it.
    """
    output.print_line(
        "peer: the network was trusted on first use, unverified; ask its owner to confirm that "
        f"`peer network show` lists the fingerprint {joined.root}",
        err=True,
    )
