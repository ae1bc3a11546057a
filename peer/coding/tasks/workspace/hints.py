"""Explain a sandbox's refusals, each with the line that allows the host, port or path.

Refusals travel between peers as data, and the reader's own machine formats them. Another peer can
therefore choose a name in a suggested command, but not the command.
"""

from __future__ import annotations

import json
import os
import posixpath
import re
from collections.abc import Iterator, Sequence

from peer.coding.tasks.repository.config_rules import (
    CONFIG_FILE,
    find_host_problem,
    find_port_problem,
)
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.task_records import RepositoryConfig
from peer.engines.sandbox.paths import has_prefix
from peer.engines.sandbox.registries import find_registry
from peer.engines.wire import POLICY_SUBJECT, Refusal
from peer.home.local_peer import LocalPeer
from peer.platform.shell import quote_argument

# Loopback and link-local addresses are left out: they lead to local services and cloud credentials.
_ADDRESS = r"(?!127\.|169\.254\.)[1-9]\d{0,2}(\.(0|[1-9]\d{0,2})){3}"
_METADATA_HOST = r"(metadata|instance-data)\..*|100\.100\.100\.200|168\.63\.129\.16|192\.0\.0\.192"
# Docker, Kubernetes, Vault and the debuggers of browsers and Node would undo the sandbox.
_CONTROL_PORTS = (2375, 2376, 6443, 8200, 9222, 9229, 10250)
_PATH_KINDS = ("path", "read_only", "private")
_HINTS = {
    "closed": "the sandbox on {machine} refused {subjects}; use a public host name instead",
    "unreachable": (
        "{machine} could not reach {subjects}, although the sandbox allows it; check the network "
        "and HTTPS_PROXY there, or configure a mirror"
    ),
    "program": (
        "the command found no {subjects} on {machine}; have `setup` install it, or install it "
        "there and run `peer agent engines` in a terminal that finds it, which records your PATH"
    ),
    "direct": (
        "the sandbox on {machine} allows no direct connection to {subjects}; use a remote host "
        "through $HTTPS_PROXY, or submit a local task with --no-sandbox"
    ),
    "local_port": (
        "the sandbox on {machine} blocks the local port {subjects}; use a repository with `ports` "
        f"in {CONFIG_FILE}, or submit a local task with --no-sandbox"
    ),
    "control_port": (
        "the sandbox on {machine} blocks the local port {subjects}, which usually gives control of "
        "the machine; leave out the tests that need it"
    ),
    "read_only": (
        "the sandbox on {machine} cannot write {subjects}; write to the working directory, $HOME "
        "or $TMPDIR instead, and install toolchains outside the task"
    ),
    "packages": (
        "the sandbox on {machine} refused {subjects}, because an agent without that registry has "
        "added this task or an unmerged one; allow it with `peer agent add NAME --package REGISTRY`"
    ),
    "private": (
        "the sandbox on {machine} hides {subjects}, which may give access to credentials; pass "
        f"only the data that the task needs, with --attach or `copy` in {CONFIG_FILE}"
    ),
}


def list_task_hints(peer: LocalPeer, task: Task, *, is_brief: bool = False) -> tuple[str, ...]:
    """Return the hints for a task's latest failed check and its latest attempt.

    With `is_brief`, a command replaces the list of everything that the sandbox withholds.
    """
    metadata = task.result_metadata
    refusals = (*(metadata.check.refusals if metadata.check else ()), *metadata.refusals)
    if not refusals:
        return ()
    if task.is_replica and all("@" in run.engine for run in peer.home[TaskStore].list_runs(task)):
        # A coordinator must not talk the user into opening a sandbox that never ran the task.
        refusals = tuple(refusal for refusal in refusals if refusal.machine != peer.address)
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    shown = [refusal for refusal in refusals if not (is_brief and _is_policy(refusal))]
    hints = describe_refusals(peer, shown, queue.state.config if queue else None)
    if len(shown) < len(refusals):
        return (*hints, f"`peer task show {task.id[:8]}` lists what the sandbox withheld")
    return hints


def prepend_hints(peer: LocalPeer, task: Task, remedy: str) -> str:
    """Return a task's hints, followed by the general remedy for its state."""
    return "; ".join([*list_task_hints(peer, task, is_brief=True), remedy])


def describe_refusals(
    peer: LocalPeer,
    refusals: Sequence[Refusal],
    config: RepositoryConfig | None,
    *,
    is_trial: bool = False,
) -> tuple[str, ...]:
    """Return one sentence for each kind of refusal and machine: the problem, then the fix.

    After a failure in a sandbox, the lines of `_list_withheld` follow.

    Args:
        peer: The local peer.
        refusals: The refusals, which may be another peer's claims.
        config: The repository's configuration, or None for a task without a repository.
        is_trial: Whether `peer task init` ran the commands, so that no task waits for the fix.
    """
    groups: dict[tuple[str, str, bool], list[str]] = {}
    for refusal in filter(_is_well_formed, dict.fromkeys(refusals)):
        key = (_select_remedy(refusal, config), refusal.machine, refusal.is_guess)
        subject = f'"{refusal.subject}"' if " " in refusal.subject else refusal.subject
        groups.setdefault(key, []).append(subject)
    hints = []
    for (remedy, address, is_guess), subjects in groups.items():
        machine = peer.short_name(address)
        listed = ", ".join(subjects)
        if remedy in _HINTS:
            hint = _HINTS[remedy].format(machine=machine, subjects=listed)
        else:
            if config is not None and remedy in ("hosts", "ports"):
                fix = _suggest_config_line(config, remedy, subjects, is_trial)
            else:
                fix = _suggest_setting(remedy, machine, subjects)
            verb = {"ports": "blocks the local port", "work.read": "hides"}.get(remedy, "refused")
            hint = f"the sandbox on {machine} {verb} {listed}; {fix}"
        hints.append(f"possible cause, judging by the output: {hint}" if is_guess else hint)
    if machines := {peer.short_name(item.machine) for item in refusals if _is_policy(item)}:
        hints += _list_withheld(" and ".join(sorted(machines)), config)
    return tuple(hints)


def _is_policy(refusal: Refusal) -> bool:
    return (refusal.kind, refusal.subject) == ("private", POLICY_SUBJECT)


def _list_withheld(machine: str, config: RepositoryConfig | None) -> Iterator[str]:
    """Yield a heading, and each kind of thing that a sandbox withholds with the line to allow it.

    Agents read this too, so it depends on no file, port or variable of any machine (HINT-2).
    """
    yield f"unless allowed there, the sandbox on {machine} withholds:"
    if config is None:
        yield "- local ports: only `peer do --no-sandbox`"
    else:
        ports = ", ".join([*map(str, config.ports), "PORT"])
        yield f"- local ports: `ports = [{ports}]` in {CONFIG_FILE} (Linux only)"
        yield f'- ignored files such as .env: `copy = ["FILE"]` in {CONFIG_FILE}'
    yield "- variables, registry logins: `peer config set work.env --add NAME`"
    yield "- home and other files: `peer config set work.read --add PATH`"
    yield "- Docker, SSH, writing elsewhere: only `peer do --no-sandbox`"


def _is_well_formed(refusal: Refusal) -> bool:
    """Return whether a subject is a single name or path, which cannot pass for advice."""
    if refusal.kind in _PATH_KINDS:
        return refusal.subject.startswith("/") and not re.search("[:, ] |peer ", refusal.subject)
    return " " not in refusal.subject


def _select_remedy(refusal: Refusal, config: RepositoryConfig | None) -> str:
    """Return a key of `.peer.toml`, the name of a setting, or a key of `_HINTS`."""
    subject = refusal.subject
    if refusal.kind == "host":
        if re.fullmatch(_METADATA_HOST, subject):
            return "closed"
        if find_registry(subject):
            return "packages"
        if find_host_problem(subject):
            return "work.hosts" if re.fullmatch(_ADDRESS, subject, re.ASCII) else "closed"
        return "work.hosts" if config is None else "hosts"
    if refusal.kind == "port":
        is_valid = subject.isdecimal() and not find_port_problem(int(subject))
        if is_valid and int(subject) in _CONTROL_PORTS:
            return "control_port"
        return "ports" if is_valid and config is not None else "local_port"
    if refusal.kind == "path":
        is_plain = subject == posixpath.normpath("/" + subject.lstrip("/"))
        from peer.engines.sandbox.credentials import may_hold_credentials

        is_private = may_hold_credentials(subject) or has_prefix(os.path.expanduser("~"), [subject])
        return "work.read" if is_plain and not is_private else "private"
    return refusal.kind


def _suggest_config_line(
    config: RepositoryConfig, key: str, subjects: Sequence[str], is_trial: bool
) -> str:
    entries: list[str | int]
    if key == "hosts":
        entries = [*(host for host in config.hosts if not find_host_problem(host)), *subjects]
    else:
        entries = [*config.ports, *map(int, subjects)]
    line = f"{key} = {json.dumps(list(dict.fromkeys(entries)))}"
    if is_trial:
        return f"to allow it, set `{line}` in {CONFIG_FILE}"
    creation = " (`peer task init` creates it)" if config.detected else ""
    return (
        f"to allow it, commit `{line}` in {CONFIG_FILE}{creation}, then run `peer task rebase` and "
        "approve what `peer approve` lists"
    )


def _suggest_setting(name: str, machine: str, subjects: Sequence[str]) -> str:
    # With --as, the command fails if it is pasted on the wrong machine.
    command = f"peer config set {name} --add {quote_argument(' '.join(subjects))} --as {machine}"
    return f"to allow it for every task, run `{command}` on {machine}"
