"""Plan the agents of a team, which is a directory with a subdirectory for each (HOSTED-160).

Nothing about a team is stored. Each member gets the plan that it would get alone, and the plans are
then checked against each other. The directory may come from a stranger, so a member never takes the
place, and with it the secrets and mail, of an agent that works elsewhere (HOSTED-161).
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from peer.agents.definition.connections import describe_recipient
from peer.agents.definition.directory import DEFINITION_FILE, read_definition
from peer.agents.definition.document import uses_model
from peer.agents.definition.paths import check_teammates, load_other_agents
from peer.agents.hosting import AgentPlan, plan_agent
from peer.home.local_peer import LocalPeer
from peer.home.repository import find_repository
from peer.home.secret_files import load_connection_secrets
from peer.home.text import truncate
from soma_protocol import names
from soma_protocol.errors import RuleError, UsageError

MAX_MEMBERS = 20  # The user must be able to read the confirmation.


class TeamDirectory(NamedTuple):
    """The content of a team's directory.

    Attributes:
        members: The absolute path, without links, of each agent's directory, by its name.
        omissions: A sentence about the subdirectories that are not agents, if there are any.
    """

    members: dict[str, str]
    omissions: list[str]


class MissingSecret(NamedTuple):
    """A secret that the agents of some `plans` lack, and would send to the same `destinations`."""

    key: str
    destinations: tuple[str, ...]
    plans: list[AgentPlan]


def read_team(directory: str) -> TeamDirectory:
    """Find the subdirectories that have an `agent.toml` and are not hidden.

    Raises:
        UsageError: There are none or too many, or one is a link or has an invalid name.
    """
    directory = os.path.realpath(directory)
    try:
        entries = sorted(os.listdir(directory))
    except OSError as error:
        raise UsageError(f"cannot read {directory} ({error.strerror})", "check the path") from error
    members = {}
    skipped = []
    for name in entries:
        path = os.path.join(directory, name)
        if name.startswith((".", "__")) or not os.path.isdir(path):
            continue
        if not read_definition(os.path.realpath(path)):
            skipped.append(name)
        elif os.path.realpath(path) != path:
            raise UsageError(f"{path} is a link", "put the agent's directory in its place")
        else:
            try:
                members[names.check_name(name)] = path
            except RuleError as error:
                raise UsageError(f"{path}: {error.reason}", "rename the directory") from error
    if not members:
        raise UsageError(
            f"no subdirectory of {directory} has an {DEFINITION_FILE}",
            "name the directory that holds the agents' directories",
        )
    if len(members) > MAX_MEMBERS:
        raise UsageError(f"a team can have {MAX_MEMBERS} agents", "split it")
    omission = f"left out for lack of an {DEFINITION_FILE}: {truncate(', '.join(skipped), 200)}"
    return TeamDirectory(members, [omission] if skipped else [])


def plan_team(
    host: LocalPeer, members: Mapping[str, str], model_options: Mapping[str, Any]
) -> list[AgentPlan]:
    """Check a request to add or update the agents of a team, and change nothing.

    Args:
        host: The peer that hosts them.
        members: As in `TeamDirectory`.
        model_options: The options of `plan_agent`, for the members that use a model.

    Raises:
        UsageError: A member is invalid, its name is taken, or it could reach another's files.
        SomaError: See `plan_agent`.
    """
    plans = []
    existing = load_other_agents(host, "")
    for name, directory in members.items():
        if name in existing and existing[name].directory != directory:
            raise UsageError(
                f"the agent {name} already exists, and works in {existing[name].directory}",
                f"rename {directory}, also where the team's files name it, or remove that agent",
            )
        with _name_errors(name):
            options = model_options if uses_model(directory) else {}
            plans.append(plan_agent(host, name, directory, options))
    for plan in plans:
        with _name_errors(plan.name):
            teammates = {other.name: other.config for other in plans if other is not plan}
            check_teammates(plan.config, teammates)
    return plans


@contextmanager
def _name_errors(name: str) -> Iterator[None]:
    try:
        yield
    except UsageError as error:
        raise UsageError(f"{name}: {error.problem}", error.remedy) from error


def list_missing_secrets(plans: Sequence[AgentPlan]) -> list[MissingSecret]:
    """Return the secrets to ask for. An equal key alone does not make two of them the same."""
    groups: dict[tuple[str, tuple[str, ...]], list[AgentPlan]] = {}
    for plan in plans:
        for key in plan.config.list_missing_keys(load_connection_secrets(plan.folder)):
            users = (each for each in plan.config.connections if key in each.secret_keys)
            destinations = tuple(sorted({describe_recipient(user, key) for user in users}))
            groups.setdefault((key, destinations), []).append(plan)
    return [MissingSecret(*identity, group) for identity, group in groups.items()]


def list_team_risks(directory: str, plans: Sequence[AgentPlan]) -> Iterator[str]:
    """Yield a warning if new agents would keep their notes in a clone."""
    is_new = any(plan.previous is None for plan in plans)
    if is_new and (repository := find_repository(directory)):
        yield (
            f"the agents write private notes into the git repository {repository.root}, where git "
            "can publish or delete them; to avoid that, copy the team elsewhere and add it there"
        )
