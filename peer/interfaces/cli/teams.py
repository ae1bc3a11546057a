"""The questions and warnings that `peer agent add` has only for a team."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import closing

from peer.agents.connections.approvals import clear_problem
from peer.agents.connections.secrets import save_secret
from peer.agents.hosting import AgentPlan, open_agent
from peer.agents.teams import list_missing_secrets
from peer.home.local_peer import LocalPeer
from peer.home.repository import find_repository
from peer.interfaces.cli.confirmation import ask_secret, warn_if_unmaskable
from peer.interfaces.formatting import output
from peer.platform.terminal import is_terminal


def list_team_risks(directory: str, plans: Sequence[AgentPlan]) -> Iterator[str]:
    """Yield a warning if new agents would keep their notes in a clone."""
    is_new = any(plan.previous is None for plan in plans)
    if is_new and (repository := find_repository(directory)):
        yield (
            f"the agents write private notes into the git repository {repository.root}, where git "
            "can publish or delete them; to avoid that, copy the team elsewhere and add the copy"
        )


def ask_missing_secrets(host: LocalPeer, plans: Sequence[AgentPlan]) -> None:
    """Ask for the secrets that stored agents lack, if there is a terminal, and store them."""
    for key, destinations, users in list_missing_secrets(plans) if is_terminal(sys.stdin) else ():
        names = " and ".join(plan.name for plan in users)
        purpose = f"{key} of {names} goes to the server {' and the server '.join(destinations)}"
        output.print_note(output.sanitize_line(purpose))
        if not (value := ask_secret(f"Paste {key}, or press Enter to skip", None, may_skip=True)):
            continue
        warn_if_unmaskable(names, value)
        for plan in users:
            agent = open_agent(host, plan.folder)
            with closing(agent.home):
                save_secret(agent, key, value)
                for connection in plan.config.connections:
                    if key in connection.secret_keys:
                        clear_problem(agent, connection.name)
