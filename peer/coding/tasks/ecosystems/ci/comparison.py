"""Find the steps of a project's CI that its setup and check do not run.

The comparison is textual, and errs towards reporting a step: it does not look into scripts.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from fnmatch import fnmatchcase

from peer.coding.tasks.ecosystems.ci.commands import split_script
from peer.coding.tasks.ecosystems.ci.expressions import EXPRESSION
from peer.coding.tasks.ecosystems.ci.jobs import runs_on_changes
from peer.coding.tasks.ecosystems.project import Project, list_strings
from peer.engines.json_fields import read_object
from peer.engines.omissions import Omission
from peer.home.text import one_line
from peer.platform.shell import split_posix

_WORKFLOW = (
    r"(\.(github|gitea|forgejo)/workflows/[^/]+|\.gitlab-ci|\.circleci/config|\.travis"
    r"|\.woodpecker.*|\.drone|\.buildkite/.*|(azure|bitbucket)-pipelines)\.ya?ml|Jenkinsfile"
)
# These steps only prepare the machine or move files, so they say nothing about the code.
_PREPARATION = re.compile(
    r"(echo|export|set|source|mkdir|cp|mv|rm|ls|cat|fi|done|else|exit|corepack|[.}])( |$)|#"
    r"|(?!\S*(mvn|make|gradle))(\S+ ){1,3}(install|sync|venv|--version)( |$)"
    r"|(p?npm (ci|i)\b|yarn( --|$))"
    r"|[\w-]+/\S*(checkout|setup|cache|artifact|toolchain|install)\S*@"
)
_RELEASE_CONDITION = re.compile(r"^[^!|]*(refs/tags|releases?_created)[^!|]*$")
_WRAPPED_SCRIPT = re.compile(r"""bash -eo pipefail -c ((?:'[^']*'|"'")+)""")
_LAUNCHER = re.compile(r"run|exec|--yes|npx|uv|poetry|python[\d.]*|-I?m|-[qvB]+|--(quiet|verbose)?")


def list_workflows(project: Project) -> list[str]:
    """Return the paths of the files that configure CI."""
    return project.find(_WORKFLOW)


def list_skipped_steps(project: Project, commands: str) -> list[Omission]:
    """Return the steps that CI runs for a change and some shell commands do not, once each."""
    own = [(directory, _split_words(text)) for directory, text in _split_commands(commands, "")]
    omissions: dict[str, Omission] = {}
    for path in list_workflows(project):
        workflow = project.parse(path)
        steps = list(_find_steps(workflow, "", set()))
        if not steps:
            omissions[path] = Omission("ci_step", path, "its CI steps cannot be read")
        for directory, command in steps if runs_on_changes(workflow) else ():
            pattern, words = EXPRESSION.sub("*", directory), _split_words(command)
            is_run = any(
                fnmatchcase(place, pattern)
                and (words <= each if "${{" in command else words == each)
                for place, each in own
            )
            if not (is_run or _PREPARATION.match(command)):
                subject = one_line(f"cd {directory} && {command}" if directory else command, 200)
                omissions[subject] = Omission("ci_step", subject, "in CI, but not in the check")
    return list(omissions.values())


def _find_steps(node: object, directory: str, seen: set[int]) -> Iterator[tuple[str, str]]:
    """Yield the directory and the text of each command. `seen` keeps aliases from multiplying."""
    if not isinstance(node, dict | list) or id(node) in seen:
        return
    seen.add(id(node))
    fields = read_object(node)
    if any(_RELEASE_CONDITION.search(text) for text in list_strings(fields.get("if"))):
        return
    for settings in (read_object(fields, "defaults", "run"), fields):
        directory = "".join(list_strings(settings.get("working-directory"))) or directory
    for key in ("run", "script", "command", "commands"):
        yield from _split_commands("\n".join(list_strings(fields.get(key))), directory)
    yield from (("", action) for action in list_strings(fields.get("uses")))
    children = node if isinstance(node, list) else [node[key] for key in node if key != "with"]
    for child in children:
        yield from _find_steps(child, directory, seen)


def _split_commands(script: str, start: str) -> Iterator[tuple[str, str]]:
    """Yield the directory and the text of each command in a shell script."""
    directory = start
    script = _WRAPPED_SCRIPT.sub(lambda match: "".join(split_posix(match[1])), script)
    for piece in split_script(script):
        command = piece.lstrip("( ")
        ends_subshell = max(command.count(")") - command.count("("), 0)
        if command.startswith("cd "):
            directory = posixpath.join(directory, command[3:].strip("'\" "))
        elif command:
            place = posixpath.normpath(directory)
            yield "" if place == "." else place, command[: len(command) - ends_subshell]
        if ends_subshell:
            directory = start


def _split_words(command: str) -> set[str]:
    """Return a command's words, without those that only say how its program is started."""
    words = EXPRESSION.sub("\0", command).split()
    words = [re.sub(r"^\S*bin/|@\d.*|['\"]|/$", "", word) for word in words if "\0" not in word]
    return {word for word in words if not _LAUNCHER.fullmatch(word)}
