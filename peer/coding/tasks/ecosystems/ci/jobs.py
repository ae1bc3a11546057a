"""Read the jobs that CI runs on Linux for a change that is not merged yet.

GitHub, Gitea and Forgejo share one syntax, and GitLab has its own. Each combination of a matrix is
a job. An expression whose value is unknown here, such as a secret, stays in the text.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping
from itertools import islice, product
from typing import NamedTuple

from peer.coding.tasks.ecosystems.ci.expressions import EXPRESSION, evaluate
from peer.coding.tasks.ecosystems.project import Project, list_strings
from peer.engines.json_fields import Json, get_text, list_objects, read_object
from peer.home.text import one_line

WORKSPACE = "$GITHUB_WORKSPACE"
_MAX_JOBS = 300
_MAX_STEPS = 60
_MAX_NESTING = 3
_TRIGGERS = {"push", "pull_request", "pull_request_target", "merge_group", "workflow_call"}
_CONTEXT = {
    "runner.os": "Linux",
    "github.event_name": "pull_request",
    "github.ref": "refs/pull/1/merge",
    "github.workspace": WORKSPACE,
}
_BRANCH_PUSH = {"github.event_name": "push", "github.ref": "refs/heads/change"}
# Such conditions skip forks, drafts and unaffected directories, and not a kind of event.
_FILTER = re.compile(r"needs\.|github\.(repository|actor|event\.)")
_VERSION = re.compile(r"[a-z-]*\d+\.[\dx][\w.-]*")


class Step(NamedTuple):
    """A shell script with its directory and variables, or an action with its inputs."""

    script: str = ""
    directory: str = ""
    variables: Mapping[str, str] = {}
    action: str = ""


class Job(NamedTuple):
    """A job's name for users, its steps, and the reason why it cannot run here, if any."""

    name: str
    steps: list[Step]
    problem: str


def list_jobs(project: Project) -> list[Job]:
    """Return the jobs of all workflows."""

    def read_all() -> Iterator[Job]:
        for path in project.find(r"\.(github|gitea|forgejo)/workflows/[^/]+\.ya?ml"):
            workflow = project.parse(path)
            for name in read_object(workflow, "jobs") if runs_on_changes(workflow) else ():
                yield from _read_github_job(project, workflow, name, f"job {name} of {path}")
        yield from _read_gitlab_jobs(project.parse(".gitlab-ci.yml"))

    return [job._replace(name=one_line(job.name, 200)) for job in islice(read_all(), _MAX_JOBS)]


def runs_on_changes(workflow: Json) -> bool:
    """Return whether a workflow runs for a change, and not only for a tag or on request."""
    triggers = workflow.get("on", "push")
    names = set(triggers if isinstance(triggers, dict) else list_strings(triggers))
    if (filters := read_object(triggers, "push")).get("tags") and "branches" not in filters:
        names.remove("push")
    return bool(names & _TRIGGERS)


def _read_github_job(project: Project, workflow: Json, name: str, label: str) -> Iterator[Job]:
    job = read_object(workflow, "jobs", name)
    # Jobs share one checkout here, so building an artifact takes the place of its download.
    sources = [job]
    if any("download-artifact" in get_text(step, "uses") for step in _list_steps(job)):
        needed = list_strings(job.get("needs"))[:_MAX_STEPS]
        sources[:0] = [read_object(workflow, "jobs", other) for other in needed]
    problem = next(filter(None, map(_find_problem, sources)), "")
    axes = read_object(job, "strategy", "matrix")
    for matrix in _expand_matrix(axes):
        context = _CONTEXT | _flatten("matrix", matrix)
        if matrix and not any(isinstance(axis, str) for axis in axes.values()):  # Else computed.
            context["matrix"] = ""
        labels = " ".join(list_strings(job.get("runs-on")))
        machine = " ".join(
            [labels, *(evaluate(each, context) for each in EXPRESSION.findall(labels))]
        )
        node = job | {"if": ""} if _FILTER.search(get_text(job, "if")) else job
        is_required = _is_required(node, context) or _is_required(node, context | _BRANCH_PUSH)
        if re.search("(?i)windows|macos", machine) or not is_required:
            continue
        steps: list[Step] = []
        for source in sources:
            defaults = read_object(workflow, "defaults", "run")
            defaults = defaults | read_object(source, "defaults", "run")
            variables = _read_variables(workflow.get("env"), context)
            variables |= _read_variables(source.get("env"), context)
            found = _read_steps(project, source, defaults, variables, context)
            steps += islice(found, _MAX_STEPS + 1)
        yield Job(label, steps, "it has too many steps" if len(steps) > _MAX_STEPS else problem)


def _find_problem(job: Json) -> str:
    if job.keys() & {"environment", "release", "secrets", "id_tokens"}:
        return "it deploys or has secrets"
    return "it needs services" if job.get("services") else ""


def _list_steps(job: Json) -> list[Json]:
    return list_objects(job.get("steps"))[: _MAX_STEPS + 1]


def _expand_matrix(matrix: Json) -> list[Json]:
    axes = {
        name: values
        for name, values in matrix.items()
        if isinstance(values, list) and name not in ("include", "exclude")
    }

    def agrees(row: Json, entry: Json) -> bool:
        known = _flatten("", row)
        return all(known.get(key, value) == value for key, value in _flatten("", entry).items())

    combinations = islice(product(*axes.values()), _MAX_JOBS if axes else 0)
    rows = [dict(zip(axes, values, strict=True)) for values in combinations]
    for entry in list_objects(matrix.get("exclude"))[:_MAX_STEPS]:
        rows = [row for row in rows if not agrees(row, entry)]
    added = []
    for entry in list_objects(matrix.get("include"))[:_MAX_STEPS]:
        extended = [row for row in rows if agrees({name: row[name] for name in axes}, entry)]
        for row in extended:
            row.update(entry)
        added += [] if extended else [entry]
    return rows + added or [{}]


def _flatten(prefix: str, values: Json) -> dict[str, str]:
    """Return the texts in an object, and in the objects in it, by their dotted names."""
    pairs = [(f"{prefix}.{name}", value) for name, value in islice(values.items(), _MAX_STEPS)]
    pairs += [
        (f"{name}.{key}", text)
        for name, value in pairs
        for key, text in islice(read_object(value).items(), _MAX_STEPS)
    ]
    return {name: value for name, value in pairs if isinstance(value, str)}


def _is_required(node: Json, context: Mapping[str, str]) -> bool:
    """Return whether a job or a step runs, and its failure counts."""
    may_fail = evaluate(get_text(node, "continue-on-error"), context)
    return not may_fail and bool(evaluate(get_text(node, "if") or "true", context))


def _substitute(text: str, context: Mapping[str, str]) -> str:
    def replace(match: re.Match[str]) -> str:
        names = re.findall(r"\b(?:github|runner|steps|needs|secrets|vars|env)\b[\w.-]*", match[1])
        names += re.findall(r"\bmatrix\b", match[1])
        value = evaluate(match[1], context)
        # A matrix of versions selects interpreters and packages that this machine need not have.
        is_version = "matrix." in match[1] and _VERSION.fullmatch(value)
        return match[0] if is_version or not context.keys() >= set(names) else value

    return EXPRESSION.sub(replace, text)


def _read_variables(node: object, context: Mapping[str, str]) -> dict[str, str]:
    values = read_object(node).items()
    return {name: _substitute(text, context) for name, text in values if isinstance(text, str)}


def _read_steps(
    project: Project,
    job: Json,
    defaults: Json,
    inherited: dict[str, str],
    context: dict[str, str],
    depth: int = 0,
) -> Iterator[Step]:
    """Yield the steps of a job, with those of the repository's own actions in their place."""
    for node in _list_steps(job):
        variables = inherited | _read_variables(node.get("env"), context)
        known = context | _flatten("env", variables)
        if not _is_required(node, known):
            yield Step()  # It counts towards the limit.
            continue
        action, inputs = get_text(node, "uses"), _read_variables(node.get("with"), known)
        paths = (posixpath.normpath(f"{action[2:]}/action.{end}") for end in ("yml", "yaml"))
        local = next(filter(None, map(project.parse, paths)), {}) if action[1:2] == "/" else {}
        if _list_steps(runs := read_object(local, "runs")) and depth < _MAX_NESTING:
            declared = read_object(local, "inputs")
            inputs = {name: get_text(declared[name], "default") for name in declared} | inputs
            known |= _flatten("inputs", inputs)
            yield from _read_steps(project, runs, {}, variables, known, depth + 1)
        elif action:
            yield Step(action=action, variables=inputs)
        elif (shell := get_text(defaults | node, "shell") or "sh").startswith(("bash", "sh")):
            script, directory = (
                _substitute(get_text(defaults | node, key), known)
                for key in ("run", "working-directory")
            )
            yield Step(script, directory.replace(WORKSPACE, "."), variables)
        else:
            yield Step(action=f"a script for {shell}")


def _read_gitlab_jobs(pipeline: Json) -> Iterator[Job]:
    def inherit(job: Json, depth: int = 0) -> Json:
        parents = [read_object(pipeline, name) for name in list_strings(job.get("extends"))]
        parents += [read_object(job, "<<"), *list_objects(job.get("<<"))]
        merged: Json = {}
        for parent in parents[: _MAX_NESTING * 2] if depth < _MAX_NESTING else ():
            merged |= inherit(parent, depth + 1)
        variables = read_object(merged, "variables") | read_object(job, "variables")
        return merged | job | {"variables": variables}

    def read_step(job: Json) -> Step:
        groups = [job.get("before_script"), job["script"]]
        entries = [each for group in groups for each in _wrap(group)[:_MAX_STEPS]]
        lines = [line for entry in entries for line in list_strings(_wrap(entry)[:_MAX_STEPS])]
        variables = read_object(pipeline, "variables") | job["variables"]
        script = "\n".join(lines[:_MAX_JOBS]).replace("$CI_PROJECT_DIR", WORKSPACE)
        return Step(script, "", _read_variables(variables, {}))

    defaults: Json = {
        key: pipeline[key] for key in ("before_script", "services") if key in pipeline
    }
    defaults |= read_object(pipeline, "default")
    stages = list_strings(pipeline.get("stages")) or ["build", "test", "deploy"]
    jobs = {
        name: job
        for name in islice(pipeline, _MAX_STEPS)
        if "script" in (job := defaults | inherit(read_object(pipeline, name)))
        if name[:1] != "." and job.get("when") != "manual" and job.get("allow_failure") != "true"
        if "tags" not in list_strings(job.get("only"))
    }
    earlier: list[Json] = []  # A job gets the artifacts of all earlier stages.
    for stage in stages[:_MAX_STEPS]:
        current = {name: job for name, job in jobs.items() if job.get("stage", "test") == stage}
        for name, job in current.items():
            sources = [*earlier, job]
            problem = next(filter(None, map(_find_problem, sources)), "")
            yield Job(f"job {name} of .gitlab-ci.yml", list(map(read_step, sources)), problem)
        earlier += [job for job in current.values() if "paths" in read_object(job, "artifacts")]


def _wrap(value: object) -> list[object]:
    return value if isinstance(value, list) else [value]
