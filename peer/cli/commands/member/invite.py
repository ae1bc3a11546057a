"""`peer member invite`: admit a peer in advance and print the command that adds it elsewhere."""

from __future__ import annotations

import sys
from typing import Any

import click

from peer.cli.arguments import parse_name
from peer.cli.commands.member import group
from peer.cli.invocation import Invocation
from peer.cli.signing import link_option, open_signing, passphrase_option, settle_invitations
from peer.core.text import format_timestamp
from peer.core.validation import parse_duration_ms
from peer.formatting import output
from peer.platform.shell import quote_argument
from peer.platform.terminal import is_terminal
from peer.stewards import invitations
from peer.stewards.signing import SigningSession
from peer.stewards.squads import check_squad_name, describe_squads, load_draft_roster
from peer.storage.paths import is_url
from soma_protocol.errors import HumanNeededError, UsageError


@group.command(
    "invite",
    short_help="Print the command that adds a peer on another machine.",
    examples=[
        "peer member invite server --mine",
        "peer member invite lee --squad dev",
        "peer member invite guest --for 2h",
        "peer member invite plant --link plant.eu",
        "peer member invite --cancel guest",
    ],
)
@click.argument("name")
@click.option("--for", "time", metavar="TIME", help="How long the code is valid  [default: 1d]")
@click.option("--mine", is_flag=True, help="NAME is your own machine: trust it and give it tasks")
@click.option("--squad", metavar="SQUAD", help="Add NAME and yourself to this squad")
@link_option
@click.option("--cancel", is_flag=True, help="Cancel the unused code for NAME")
@passphrase_option
def command(
    invocation: Invocation,
    *,
    name: str,
    time: str | None,
    mine: bool,
    squad: str | None,
    link: str | None,
    cancel: bool,
    passphrase_file: str | None,
) -> None:
    """Admit NAME and print the command that adds it on another machine.

    Until it is used, anyone who has the code can become NAME, so send it to one person over a
    private channel. It works for one machine, and `peer join` refuses it after a day. Its key stays
    valid until you next sign something after that; `peer status` reminds you.

    With --mine, or --squad for a colleague, NAME runs your tasks and can wake your sessions. The
    first such machine coordinates the tasks, so it should stay on. Any other member is a guest,
    whose messages reach only your inbox. With neither option, a terminal asks.
    """
    name = parse_name(name)
    if cancel and (time or link or squad or mine):
        raise UsageError(
            "--for, --mine, --squad and --link apply only to a new code; remove them or --cancel"
        )
    if squad is not None:
        check_squad_name(squad)  # Check before the earlier code is cancelled.
    lifetime_ms = parse_duration_ms(time or "1d", "--for")
    folder, _ = invocation.steward()
    if mine and (squad or link):
        raise UsageError("--mine cannot be combined with --squad or --link; remove one")
    mine = mine or (not (cancel or squad or link) and _ask_if_mine(invocation, name))
    signing = open_signing(invocation, passphrase_file)
    settle_invitations(signing, folder, cancel_name=name)  # A new code replaces any earlier one.
    if cancel:
        if (fingerprint := invitations.get_active_fingerprint(signing, name)) is not None:
            raise HumanNeededError(
                f"{name} has no valid invitation code but is already a member, with the key "
                f"{fingerprint}; remove it with `peer member revoke {name}`"
            )
        summary = f"{name} no longer has a valid invitation code"
        output.print_committed(invocation, {"name": name, "cancelled": True}, lambda: [summary])
        return
    code, pending_error = invitations.create_invitation(
        signing, folder, name, lifetime_ms, link, squad, mine=mine
    )
    share = signing.identity.share
    needs_location = is_url(share)  # A URL cannot be the current directory.
    join_command = f"peer join {f'{quote_argument(share)} ' if needs_location else ''}--code {code}"
    value: dict[str, object] = {
        "name": name,
        "code": str(code),
        "until": format_timestamp(code.expires_ms),
        "command": join_command,
    }
    if link is None or squad:
        value |= _report_role(signing, name, squad, mine=mine)
    if signing.load_catalog().trust.root.version > 1:
        output.print_note("this code needs soma-network 0.3 or newer")
    location = "" if needs_location else ", in the shared folder"
    output.print_note(f"on the other machine{location}, within {time or '1d'}:")
    output.print_committed(invocation, value, lambda: [join_command])
    if pending_error is not None:
        raise pending_error


def _ask_if_mine(invocation: Invocation, name: str) -> bool:
    """Ask a user at a terminal whether the invited machine is theirs. A script invites a guest."""
    if invocation.json or not (is_terminal(sys.stdin) and is_terminal(sys.stderr)):
        return False
    question = f"Is {name} your own machine, to run your tasks and wake your sessions?"
    return click.confirm(question, default=None, err=True)


def _report_role(
    signing: SigningSession, name: str, squad: str | None, *, mine: bool
) -> dict[str, object]:
    """Say what an invited member may do, and return the same as JSON fields."""
    squads = describe_squads(load_draft_roster(signing))
    if squad is not None:
        output.print_note(_format_squad(squad, squads[squad], name))
        return {"mine": False, "squad": squad, "coordinator": squads[squad]["coordinator"]}
    if not mine:
        output.print_note(
            f"{name} is a guest: its messages reach your inbox, but not your agents,\n"
            "and tasks between you need approval\n"
            f"if it is your machine, once it has joined: `peer member admit {name} --mine`\n"
            f"to work with a colleague: `peer squad add team {signing.identity.name} {name}`"
        )
        return {"mine": False}
    coordinator = squads[signing.identity.name]["coordinator"]
    if coordinator == name:
        output.print_note(f"{name} will run and coordinate your tasks, so it should stay on")
    else:
        output.print_note(f"{name} will run your tasks, which {coordinator} coordinates")
    return {"mine": True, "coordinator": coordinator}


def _format_squad(squad: str, details: dict[str, Any], invited_name: str) -> str:
    """Describe the squad that a peer is invited to, given its entry from `describe_squads`."""
    text = f"squad {squad}: {', '.join(details['members'])}"
    if details["coordinator"] == invited_name:
        return f"{text}\n{invited_name} will coordinate its tasks, so that machine should stay on"
    return f"{text}; coordinator: {details['coordinator']}"
