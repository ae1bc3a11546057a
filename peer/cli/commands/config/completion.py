"""`peer config completion`: print a shell completion script."""

from __future__ import annotations

import click
from click.shell_completion import get_completion_class

from peer.cli.commands.config import group
from peer.cli.invocation import Invocation
from peer.formatting import output


@group.command(
    "completion",
    short_help="Print the completion script of a shell.",
    examples=[
        "peer config completion bash > ~/.local/share/bash-completion/completions/peer",
        'peer config completion zsh > "${fpath[1]}/_peer"',
        "peer config completion fish > ~/.config/fish/completions/peer.fish",
    ],
)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def command(invocation: Invocation, shell: str) -> None:
    """Print the completion script for SHELL; save it in the shell's completion directory."""
    root = click.get_current_context().find_root()
    program = root.info_name or "peer"
    completion_class = get_completion_class(shell)
    assert completion_class is not None
    variable = f"_{program.replace('-', '_').upper()}_COMPLETE"
    script = completion_class(root.command, {}, program, variable).source()
    output.print_result(
        invocation, {"shell": shell, "script": script}, lambda: [output.Verbatim(script)]
    )
