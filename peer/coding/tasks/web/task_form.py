"""The form that submits a task: the choices that it offers, and its handler.

The choices come from this machine's settings and from the last heartbeats of the others. The
submission has its own checks, so an offer only decides which field a refusal belongs to.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import NamedTuple, cast, get_args

from peer.coding.tasks.dispatch.assign import validate_remote_task
from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.lifecycle.leases import get_advertised_capacity
from peer.coding.tasks.lifecycle.methods import list_methods, list_skill_problems, uses_agent
from peer.coding.tasks.operations.do import submit_request
from peer.coding.tasks.policy.workers import accepts_tasks, list_possible_workers
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.options import USER_ORIGIN, TaskOptions
from peer.coding.tasks.submission.destination import describe_obstacle
from peer.coding.tasks.submission.input_files import add_uploaded_files, read_repository_files
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.wire.tasks import (
    BUILTIN_METHODS,
    LOCAL_ONLY_METHODS,
    PLAN,
    SHELL,
    TaskKind,
    infer_method,
    parse_sleep_seconds,
)
from peer.engines.selection import ranking
from peer.engines.selection.engines import get_engine
from peer.engines.selection.status import list_engine_programs, list_installed_engines
from peer.engines.settings import WORK
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import expand_user_path
from peer.home.text import Row
from peer.home.validation import blame_field, validate_text
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.models import (
    FieldError,
    FormResult,
    UploadForm,
    require_form_text,
)
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import is_owner_squad
from peer.trust.policy import list_own_machines
from soma_protocol.errors import HumanNeededError, NotFoundError, SecretError, SomaError, UsageError

# These need other tasks as inputs, or a terminal in which to accept the result.
_UNOFFERED_METHODS = (*LOCAL_ONLY_METHODS, PLAN)
_REFUSALS = (UsageError, NotFoundError, HumanNeededError)
_AGENT_FIELDS = ("engine", "model", "repo", "attach")


class _Offer(NamedTuple):
    """The methods and engines with which one machine can run a task."""

    methods: tuple[str, ...]
    engines: tuple[str, ...]


class _Target(NamedTuple):
    """A choice of the field `target`, with the offers of its machines."""

    label: str
    offers: Sequence[_Offer]


def describe_task_form(peer: LocalPeer) -> Row:
    """Return the form's `targets`, `methods`, `engines` and suggested `repositories`."""
    targets = _list_targets(peer)
    offers = [offer for target in targets.values() for offer in target.offers]
    methods = sorted({method for offer in offers for method in offer.methods})
    paths = {queue.path for queue in peer.home[MergeQueueStore].list_all() if queue.path}
    return {
        "targets": [
            (value, target.label, [offer._asdict() for offer in dict.fromkeys(target.offers)])
            for value, target in targets.items()
        ],
        "agent_methods": [method for method in methods if uses_agent(peer, method)],
        "plain_methods": [method for method in methods if not uses_agent(peer, method)],
        "engines": sorted({engine for offer in offers for engine in offer.engines}),
        "repositories": sorted(paths),
    }


def _list_targets(peer: LocalPeer) -> dict[str, _Target]:
    """Return the default, and each squad and machine that takes the user's tasks, by form value."""
    local = _describe_local_offer(peer)
    neighbours = peer.home.neighbours.all()

    def describe(name: str) -> _Offer:
        if name == peer.name:
            return local
        capacity = get_advertised_capacity(neighbours.get(name))
        return _make_offer([*BUILTIN_METHODS, *capacity.methods], capacity.engines or ())

    targets = {"": _Target("This machine", [local])}
    if machines := list_own_machines(peer):
        # Only a task for an agent leaves this machine by default.
        ready = [describe(name) for name in machines if not describe_obstacle(peer, name)]
        movable = [
            _make_offer([name for name in offer.methods if uses_agent(peer, name)], offer.engines)
            for offer in ready
        ]
        targets[""] = _Target("Your machines", [local, *movable])
        targets[f"peer:{peer.name}"] = _Target("This machine", [local])
    roster = get_authorization(peer).roster
    members = [member for member in (roster.members if roster else ()) if member.active]
    squads = {squad for member in members for squad in member.squads}
    names = {member.name for member in members if not member.host} & neighbours.keys()
    labels = {
        **{
            f"squad:{name}": f"Squad {name}"
            for name in sorted(squads)
            if not is_owner_squad(peer, name)
        },
        **{
            f"peer:{name}": name + " (offline)" * peer.home.neighbours.is_silent(name)
            for name in sorted(names - {peer.name})
            if neighbours[name].lifecycle != "left"
        },
    }
    for value, label in labels.items():
        options = _parse_target(value)
        if not _find_refusal(peer, options):
            workers = list_possible_workers(peer, options)
            offers = [describe(name) for name in workers if accepts_tasks(peer, name)]
            targets[value] = _Target(label, offers)
    return targets


def _describe_local_offer(peer: LocalPeer) -> _Offer:
    installed = list_installed_engines(peer, list_engine_programs(peer))
    engines = [name for name in installed if get_engine(peer, name).runs_tasks]
    unusable = {source.name for source, _ in list_skill_problems(peer)}
    methods = [
        method
        for method in list_methods(peer)
        if method not in unusable
        if method != SHELL or peer.settings[WORK].shell == "yes"
        if engines or not uses_agent(peer, method)
    ]
    return _make_offer(methods, engines)


def _make_offer(methods: Sequence[str], engines: Sequence[str]) -> _Offer:
    return _Offer(tuple(name for name in methods if name not in _UNOFFERED_METHODS), tuple(engines))


def _parse_target(value: str) -> TaskOptions:
    kind, _, name = value.partition(":")
    return TaskOptions(on=name if kind == "peer" else "", squad=name if kind == "squad" else "")


def _find_refusal(peer: LocalPeer, target: TaskOptions) -> SomaError | None:
    """Return the error with which even the simplest task for another machine is refused."""
    try:
        validate_remote_task(peer, "", "noop", target, USER_ORIGIN)
    except _REFUSALS as error:
        return error
    return None


def submit_task(peer: Peer, form: UploadForm) -> FormResult:
    """Submit a task, like `peer do`, with the form's id as the idempotency key.

    Raises:
        SomaError: The task is refused. The error names the field that is its cause, if one is.
    """
    local = peer.local
    request = _read_task(local, form)
    paths = [line.strip() for line in form.get("attach", "").splitlines() if line.strip()]
    files = _read_files(local, form, request.options.repo, paths)
    key = f"web:{form['form']}" if "form" in form else None
    warnings: list[str] = []
    try:
        prepared = prepare_tasks(local, request, "interactive", key=key, input_files=files)
        [task], _ = submit_request(local, prepared, warnings.append)
    except SecretError:
        raise
    except _REFUSALS as error:
        if (cause := _find_unoffered(local, form.get("target", ""), request)) is None:
            raise
        kind = next(kind for kind in _REFUSALS if isinstance(error, kind))
        refusal = kind(cause.problem, cause.remedy)
        refusal.field = cause.field
        raise refusal from error
    message = "\n".join(["The task was added.", *warnings])
    return FormResult(f"/tasks/{task.id}", message, "", has_problem=bool(warnings))


def _read_task(peer: LocalPeer, form: UploadForm) -> NewTask:
    with blame_field("text"):
        text = validate_text(require_form_text(form))
    method = form.get("method") or infer_method(text)
    fields = {name: form.get(name, "").strip() for name in _AGENT_FIELDS}
    given = [name for name, value in fields.items() if value] + ["files"] * bool(form.files)
    if given and not uses_agent(peer, method):
        remedy = "clear this field, or choose a method with an agent"
        raise FieldError(given[0], f"the method {method} runs without an agent", remedy)
    if method == "sleep" and parse_sleep_seconds(text) is None:
        raise FieldError("text", "the method sleep needs a duration", "enter one such as 5 seconds")
    if fields["model"] and not ranking.is_model_name(fields["model"]):
        raise FieldError("model", "this is not the name of a model", "enter one such as sonnet")
    if (kind := form.get("kind", "change")) not in get_args(TaskKind):
        raise FieldError("kind", "this kind of task is unknown", "choose one from the list")
    repo = fields["repo"] and expand_user_path(fields["repo"])
    if repo:
        if not os.path.isabs(repo):
            raise FieldError("repo", "the path is relative", "enter the repository's full path")
        try:
            UserRepository(repo)
        except UsageError as error:
            problem = f"no task can run in this repository: {error.problem}"
            raise FieldError("repo", problem, error.remedy) from error
    target = _parse_target(form.get("target", ""))
    options = TaskOptions(
        kind=cast("TaskKind", kind),
        on=target.on,
        squad=target.squad,
        engine=fields["engine"],
        model=fields["model"],
        repo=repo,
    )
    return NewTask(text, method, options)


def _read_files(
    peer: LocalPeer, form: UploadForm, repo: str, paths: Sequence[str]
) -> dict[str, bytes]:
    if paths and not repo:
        raise FieldError("attach", "the task has no repository", "name one, or upload the files")
    field = "attach"
    try:
        files = read_repository_files(peer, repo, paths, remedy="upload it instead")
        field = "files"
        return add_uploaded_files(peer, files, form.files)
    except SomaError as error:
        error.field = field
        raise


def _find_unoffered(peer: LocalPeer, value: str, task: NewTask) -> FieldError | None:
    """Return the error for the first choice of a task that the form does not offer now."""
    target = _list_targets(peer).get(value)
    if target is None:
        return FieldError("target", "this choice no longer takes your tasks", "choose another")
    offers = [offer for offer in target.offers if task.method in offer.methods]
    if uses_agent(peer, task.method) and not any(offer.engines for offer in target.offers):
        remedy = "choose another machine, or install an engine such as Claude Code or Codex there"
        return FieldError("target", "no engine is available there to run an agent", remedy)
    if not offers:
        remedy = "choose another method or machine"
        return FieldError("method", f"the method {task.method[:64]} is not available there", remedy)
    engine = task.options.engine.partition(":")[0]
    if engine and not any(engine in offer.engines for offer in offers):
        remedy = "choose another engine or machine"
        return FieldError("engine", f"the engine {engine[:64]} is not available there", remedy)
    return None
