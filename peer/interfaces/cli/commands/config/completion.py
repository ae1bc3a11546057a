"""`peer config completion`: print a shell's completion script."""

from __future__ import annotations

import click
from click.shell_completion import get_completion_class

from peer.interfaces.cli.commands.config import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output


@group.command(
    "completion",
    short_help="Print the script that makes Tab complete commands.",
    examples=[
        "peer config completion bash >> ~/.bashrc",
        "peer config completion zsh >> ~/.zshrc",
        "peer config completion fish > ~/.config/fish/completions/peer.fish",
    ],
)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def command(invocation: Invocation, shell: str) -> None:
    """Print the completion script of a shell. Save it once, and open a new shell.

    It needs bash 4.4 or newer; zsh must run compinit first.

    Note: Tab then completes commands, options, settings, agents, members, local routines, and the
    IDs of the newest messages and insights.
    """
    root = click.get_current_context().find_root()
    completion_class = get_completion_class(shell)
    assert completion_class is not None
    script = completion_class(root.command, {}, root.info_name or "peer", "_PEER_COMPLETE").source()
    output.print_result(
        invocation, {"shell": shell, "script": script}, lambda: [output.Verbatim(script)]
    )
