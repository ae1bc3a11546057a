"""`peer invite`: a member on another machine, with one line to type there."""

from __future__ import annotations

from shlex import quote

import click

from peer.cli.arguments import parse_duration_ms, parse_name
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.signing import link_option, open_signing, passphrase_option, settle_invitations
from peer.core.text import format_timestamp
from peer.formatting import output
from peer.storage.paths import is_nats_url
from soma_protocol.errors import HumanNeededError, UsageError


@click.command(
    epilog=output.format_examples(
        "peer invite codex",
        "peer invite codex --for 2h",
        "peer invite plant --link plant.eu",
        "peer invite --cancel codex",
    )
)
@click.argument("name")
@click.option("--for", "time", metavar="TIME", help="How long the code counts  [default: 1d]")
@link_option
@click.option("--cancel", is_flag=True, help="End the code for NAME, which nobody has used")
@passphrase_option
@common_options
def command(
    invocation: Invocation,
    *,
    name: str,
    time: str | None,
    link: str | None,
    cancel: bool,
    passphrase_file: str | None,
) -> None:
    """Make NAME a member, and print the line that adds it on another machine.

    Whoever has this line is NAME until it was used: give it to one person, on a way that nobody
    else reads. It is good for one machine, and `peer join` refuses it after a day. Its key counts
    until you sign anything after that; `peer status` reminds you.
    """
    from peer.stewards import invitations

    name = parse_name(name)
    if cancel and (time or link):
        raise UsageError("--for and --link belong to a new code; leave them out beside --cancel")
    for_ms = parse_duration_ms(time or "1d", "--for")
    folder, _ = invocation.steward()
    signing = open_signing(invocation, passphrase_file)
    settle_invitations(signing, folder, cancel_name=name)  # an earlier code ends with a new one
    if cancel:
        if (shown := invitations.get_active_fingerprint(signing, name)) is not None:
            raise HumanNeededError(
                f"no code for {name} counts any more, but {name} is a member, with the key {shown};"
                f" `peer revoke {name}` takes it out"
            )
        said = f"no code for {name} counts any more"
        output.print_committed(invocation, {"name": name, "cancelled": True}, lambda: [said])
        return
    code, waits = invitations.create_invitation(signing, folder, name, for_ms, link)
    share = signing.identity.share
    there = is_nats_url(share)  # no machine is in such a folder
    line = f"peer join {f'{quote(share)} ' if there else ''}--code {code}"
    value = {
        "name": name,
        "code": str(code),
        "until": format_timestamp(code.expires_ms),
        "command": line,
    }
    inside = "" if there else ", in the shared folder"
    output.print_note(f"on the other machine{inside}, within {time or '1d'}:")
    output.print_committed(invocation, value, lambda: [line])
    if waits is not None:
        raise waits
