"""Recognize files that take effect outside the sandbox without the user starting them.

A file does so because of its name, because a symbolic link gives it such a name, or because a hook
or a setting names it as a script. The files that such a script loads in turn are not followed,
but the imports of an agent's instructions are. Some kinds of change count under any name: a file on
PATH, a new executable, a new module that can shadow a tool, and a change of ignore rules (GATE-6).
"""

from __future__ import annotations

import fnmatch
import json
import os
import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from itertools import chain, islice
from pathlib import Path

from peer.coding.code.git.patches import EXECUTABLE_MODE, FilePatch
from peer.coding.code.merging import search_paths
from peer.coding.code.merging.hidden_content import fold_path, list_prefixes
from peer.coding.tasks.git.command import LINK_MODE, SUBMODULE_MODE, Git, GitError
from peer.coding.tasks.git.objects import ListedFile, list_tree, read_blob, read_blobs
from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.policy.acceptance import FileReason
from peer.engines.references import MAX_REFERENCE_DEPTH, list_candidates

# Each name matches a file or a directory at any depth, in any case. `*` does not match a slash.
_NAMES: dict[FileReason, str] = {
    "hook": """
        .git/hooks .githooks .git-hooks .hooks .husky .huskyrc* husky.config.* .cargo-husky
        lefthook.* lefthook-local.* .lefthook* .pre-commit-config.y*ml prek.toml .overcommit.yml
        .git_hooks .simple-git-hooks.* simple-git-hooks.* .lintstagedrc* lint-staged.config.*
        commitlint.config.* .commitlintrc*""",
    "ci": """
        .github/workflows .github/actions action.yml action.yaml .github/dependabot.y*ml
        *.gitlab-ci.y*ml .gitlab/ci .gitea/workflows .gitea/actions .forgejo/workflows
        .forgejo/actions .circleci .buildkite .woodpecker* .drone.* .travis.yml .cirrus.* .ci
        jenkinsfile* *azure-pipelines*.y*ml .azure-pipelines bitbucket-pipelines.yml *appveyor.yml
        .build.yml .builds .semaphore .tekton .teamcity cloudbuild.y*ml buildspec.y*ml
        *readthedocs.y*ml netlify.toml vercel.json amplify.yml atlantis.yaml *appveyor.yaml
        .build.yaml buildkite.y*ml buildkite.json buildkite/pipeline.* cloudbuild*.y*ml
        cloudbuild*.json buildspec*.y*ml codemagic.yaml bitrise.y*ml codefresh.y*ml bamboo-specs
        .harness .zuul.* zuul.yaml zuul.d .prow .prow.yaml .vela.* screwdriver.yaml .crow .crow.*
        .gitlab-ci .azuredevops .pipelines *.jenkinsfile .jenkins .taskcluster.yml *packit.y*ml
        ci_scripts *.gocd.* .buddy buddy.yml *mergify.yml .mergify renovate.json* .renovaterc*""",
    "environment": """
        .envrc .envrc.local .direnv .autoenv* mise.toml mise.*.toml .mise .mise.*toml .config/mise
        mise/config*.toml .rtx.toml devbox.json devenv.nix .devcontainer .devcontainer.json
        .gitpod.y*ml .replit""",
    "editor": """
        .vscode/tasks.json .vscode/settings.json *.code-workspace .idea/workspace.xml
        .idea/*tasks.xml .idea/runconfigurations .zed .helix .dir-locals*.el .exrc .nvim.lua
        .nvimrc .lvimrc .lazy.lua""",
    "agent": """
        .claude .claude-plugin claude.md claude.local.md .codex agents.md agents.override.md
        .agent .agents .gemini gemini.md .opencode opencode.json* .mcp.json .vscode/mcp.json
        .cursor .cursorrules .windsurf .windsurfrules .clinerules .roo .roomodes .continue .kiro
        .amazonq .junie .qwen .goosehints .aider.conf.yml .github/copilot-instructions.md
        .github/instructions .github/prompts .github/agents .github/hooks .github/skills""",
    "install": """
        .npmrc .yarnrc .yarnrc.yml .yarn/plugins .yarn/releases .pnpmfile.* .pnp.*js bunfig.toml
        binding.gyp .cargo/config .cargo/config.toml .bundle/config pip.conf
        uv.toml .mvn/extensions.xml .mvn/*.config sitecustomize.py usercustomize.py *.pth
        peer_extensions""",
    "configuration": ".peer.toml .gitmodules .gitconfig .lfsconfig",
}
_NAME_PATTERN = re.compile(
    "(?:^|/)(?:{})(?:/|$)".format(
        "|".join(
            f"(?P<{reason}>{'|'.join(map(re.escape, names.split()))})".replace(r"\*", "[^/]*")
            for reason, names in _NAMES.items()
        )
    )
)
_MANIFEST = "package.json"
_INSTALL_SCRIPT = re.compile(r"(pre|post)?(install|prepare|dependencies)|prepublish|pnpm:\w+")
_MANIFEST_HOOKS = ("husky", "simple-git-hooks", "lint-staged", "gitHooks", "pre-commit")
_SCRIPT_NAME = re.compile(r"(\.((ba|z|fi)?sh|py|[cm]?[jt]s|rb|pl|php|lua|ps1|bat|cmd|nix|env))$")
# Comments, file filters and an agent's permission rules name files without running them.
_INERT_TEXT = re.compile(
    r'^[ \t]*(#|//|(exclude|files|glob):).*|"(Bash|Read|Edit|Write)\([^"\n]*', re.MULTILINE
)
_WORD = re.compile(r"[\w./@+-]{1,300}")
_QUOTED_TEXT = re.compile(r"""(?=["']([\w./@+ $-]{1,300})\\?["'])""")
_PACKAGE_COMMAND = re.compile(r"\b(?:p?npm|yarn|bun) +([\w:.= -]{1,300})")
_RUNNER_FILES = {"make": "makefile gnumakefile", "just": "justfile .justfile"}
_GIT_DIRECTORY_FILES = ("HEAD", "commondir", "config", "config.worktree")
_MAX_SETTINGS_BYTES = 1 << 20
_MAX_TOTAL_BYTES = 64 << 20
_MAX_LOCAL_FILES = 1_000
_MAX_ALIASES = 100
_MAX_SCRIPT_DEPTH = 12


def classify_name(path: str) -> FileReason | None:
    """Return the kind of program that acts on a file because of its name, or None."""
    match = _NAME_PATTERN.search(fold_path(path))
    return next(reason for reason in _NAMES if match[reason]) if match else None


def classify_attachment(name: str) -> FileReason | None:
    """Classify a file that no diff shows, and that a fetch can copy to any directory."""
    if not name.isprintable():
        return "misleading_name"
    if is_manifest(name):
        return "install"
    if search_paths.can_shadow_tool(name):
        return "shadowing_module"
    return classify_name(name) or ("configuration" if name.startswith(".") else None)


class Triggers:
    """The links, hooks and settings of a repository that make further files run.

    All stored paths are folded, and relative to the top of the repository.
    """

    def __init__(self) -> None:
        self._links: dict[str, set[str]] = {}  # The links by their target.
        self._mentioned: set[str] = set()  # These run if they are scripts.
        self._included: set[str] = set()  # These take effect whatever their type is.
        self._imported: set[str] = set()  # Those of them that can import further instructions.
        self._package_scripts: set[str] = set()  # Names in a `package.json`, not paths.
        self._read_blobs: set[tuple[str, ListedFile]] = set()
        self._names: set[str] = set()  # Of the tracked files and their directories.
        self._checkouts: set[Path] = set()
        self._path_directories: set[str] = set()
        self._relative_entries: set[str] = set()  # These are on PATH below any directory.
        self._module_roots = {""}  # The directories in which the user starts Python.

    def classify(self, file: FilePatch) -> FileReason | None:
        """Return why a changed file runs by itself under its old or new name, or None."""
        names = [*self._list_aliases(file.path), *self._list_aliases(file.old_path)]
        for name in names:
            if reason := classify_name(name):
                return reason
        is_executable = EXECUTABLE_MODE in (file.old_mode, file.new_mode)
        for name in names:
            is_script = is_executable or _SCRIPT_NAME.search(name) or not Path(name).suffix
            if name in self._included or (is_script and name in self._mentioned):
                return "script"
        return self._classify_kind(file)

    def _classify_kind(self, file: FilePatch) -> FileReason | None:
        names = self._list_aliases(file.path)
        basenames = map(posixpath.basename, [*names, *self._list_aliases(file.old_path)])
        if ".gitignore" in basenames and not self._ignores_only_new_names(file):
            return "ignore_rules"
        if file.new_blob and any(self._is_on_path(name, file.new_mode) for name in names):
            return "on_path"
        is_new = file.status in "AR"
        if file.new_mode == EXECUTABLE_MODE and (is_new or file.old_mode != EXECUTABLE_MODE):
            return "executable"
        for root in self._module_roots if is_new else ():
            modules = {name[len(root) :] for name in (file.path, *names) if name.startswith(root)}
            if any(search_paths.can_shadow_tool(module, self._checkouts) for module in modules):
                return "shadowing_module"
        return None

    def _ignores_only_new_names(self, file: FilePatch) -> bool:
        """Return whether ignore rules only gain patterns that hide no tracked or running file."""
        rules = re.findall(r"(?m)^\+([^#\n].*)", file.patch)
        names = [posixpath.basename(rule.strip().rstrip("/")).casefold() for rule in rules]
        return (
            (file.status, file.removed, file.is_binary, file.is_omitted) == ("M", 0, False, False)
            and all(re.fullmatch(r"([\w.*/-]*/)?(\*\.)?[\w.-]+/?\r?", rule) for rule in rules)
            and not any(
                fnmatch.filter(self._names, name) or classify_name(name.lstrip("*"))
                for name in names
            )
        )

    def _is_on_path(self, name: str, mode: str) -> bool:
        directory = posixpath.dirname(name)
        is_searched = directory in self._path_directories or any(
            f"/{directory}".endswith(f"/{entry}") for entry in self._relative_entries
        )
        if search_paths.is_program(name, mode):
            return is_searched or "" in self._relative_entries or name in self._linked_programs
        return is_searched and bool(directory)  # Otherwise `.` on PATH would hold every README.

    @cached_property
    def _linked_programs(self) -> set[str]:
        entries = filter(os.path.isabs, search_paths.list_user_entries())
        return self._locate(chain.from_iterable(map(search_paths.list_link_targets, entries)))

    def _locate(self, paths: Iterable[str]) -> set[str]:
        """Return the names in the repository of those absolute paths that lead into a checkout."""
        targets = [Path(os.path.realpath(path).casefold()) for path in paths if os.path.isabs(path)]
        return {
            fold_path(target.relative_to(top).as_posix())
            for top in (str(checkout).casefold() for checkout in self._checkouts)
            for target in targets
            if target.is_relative_to(top)
        }

    def changes_install_steps(self, git: Git, file: FilePatch) -> bool:
        """Return whether a change of a `package.json` changes what an installation or hook runs."""
        if not (file.new_blob and any(map(is_manifest, self._list_aliases(file.path)))):
            return False
        blobs = {"new": file.new_blob} | ({"old": file.old_blob} if file.status == "M" else {})
        texts = {}
        for side, blob in blobs.items():
            with suppress(GitError):  # An unreadable manifest counts as a change.
                texts[side] = read_blob(git, blob, _MAX_SETTINGS_BYTES).decode(errors="replace")
        new, old = (
            read_install_steps(texts.get(side, "{}"), self._package_scripts)
            for side in ("new", "old")
        )
        return len(texts) < len(blobs) or new != old

    def add_link(self, path: str, target: str) -> None:
        """Record that the file or directory `target` can also be reached as `path`."""
        self._links.setdefault(fold_path(posixpath.normpath(target)), set()).add(fold_path(path))

    def add_settings(self, path: str, text: str) -> None:
        """Record the files that a hook, a settings file or an instruction file names."""
        name = posixpath.basename(fold_path(path))
        is_manual = name == "tasks.json" and "folderOpen" not in text
        # Checks run in the sandbox, and an IDE's workspace lists the files that were open.
        if is_manual or name in (".peer.toml", "workspace.xml"):
            return
        if name.endswith((".md", ".mdc", "rules")):  # Prose names many files, but imports few.
            self._add_imports(path, text)
            return
        if name == _MANIFEST:
            text = json.dumps(read_install_steps(text, with_callees=False), ensure_ascii=False)
        text = _INERT_TEXT.sub("", text)
        included = re.findall(
            r"(?:\b(?:local:|template:|source|source_env|dotenv)|(?m:^)\.) +[\"']?([\w./-]{1,300})",
            text,
        )
        self._included.update(_resolve_words(path, included))
        # A workflow runs all of the project's code, so the scripts that it names are not special.
        if classify_name(path) != "ci" or name.startswith("action."):
            words = _WORD.findall(text) + _QUOTED_TEXT.findall(text)
            words += [file for word in words for file in _RUNNER_FILES.get(word, "").split()]
            for module in re.findall(r"-m +([\w.]{1,300})", text):
                words += [module.replace(".", "/") + end for end in (".py", "/__main__.py")]
            self._package_scripts.update(" ".join(_PACKAGE_COMMAND.findall(text)).split())
            self._mentioned.update(_resolve_words(path, words))
        if name == ".envrc" and re.search(r"\buse[ _](flake|nix)\b", text):
            self._included.update(_resolve_words(path, ["flake.nix", "shell.nix", "default.nix"]))

    def add_tree(self, git: Git, commit: str) -> dict[str, int]:
        """Record the links and settings of a commit, and return its files' sizes by path."""
        links = {}
        files = {}
        for path, entry in list_tree(git, commit).items():
            self._names.update(fold_path(path).split("/"))
            if entry.mode == LINK_MODE:
                links[path] = entry
            elif entry.mode != SUBMODULE_MODE:
                files[path] = entry
        for path, target in _read_texts(git, self._select_unread(links)).items():
            self.add_link(path, posixpath.join(posixpath.dirname(path), target))
        unread = self._select_unread(files)
        for directory, name in map(posixpath.split, [*links, *files]):
            if name in ("pyproject.toml", "setup.py"):
                self._module_roots.add(posixpath.join(fold_path(directory), ""))
            # Git, which a shell's prompt runs, can take such a directory for a bare repository.
            for sibling in _GIT_DIRECTORY_FILES if fold_path(name) == "head" else ():
                self.add_link(".gitconfig", posixpath.join(directory, sibling))
        settings = {path: blob for path, blob in unread.items() if self._is_settings(path)}
        for path, text in _read_texts(git, settings).items():
            self.add_settings(path, text)
        self._follow_imports(git, files)
        return {path: entry.size_bytes for path, entry in (links | files).items()}

    def add_checkout(self, repository: UserRepository) -> None:
        """Record the user's PATH and hooks, and the settings at the top of the working tree."""
        self._checkouts = repository.checkouts
        entries = search_paths.list_user_entries()
        self._path_directories = self._locate(entries)
        relative = [Path(os.path.normpath(entry)) for entry in entries if not os.path.isabs(entry)]
        # Folding leaves nothing of `.` and `..`.
        self._relative_entries = {fold_path(entry.as_posix()).lstrip("/") for entry in relative}
        top = Path(repository.working_tree or repository.path).resolve()
        directories = [Path(repository.git_directory, "hooks")]
        for scope, name, value in repository.git.settings:
            if name == "core.hookspath" and scope != "command":  # `Git` itself overrides it.
                directories.append(top / os.path.expanduser(value))
            elif name == "core.excludesfile":
                for target in self._locate([str(top / os.path.expanduser(value))]):
                    self.add_link(".gitignore", target)
            elif re.fullmatch(r"include(if\..*)?\.path", name):
                self._included.update(_resolve_words(".git/config", [value]))
            elif re.search(r"\.(fsmonitor|command|clean|smudge|process|textconv|driver)$", name):
                self.add_settings(".git/config", re.sub(r"^git-lfs [a-z-]+", "", value))
        files = [(f".git/hooks/{path.name}", path) for d in directories for path in d.glob("*")]
        files += [(".git/hooks", directory) for directory in directories]
        for path in (*top.glob("*"), *top.glob(".*/*")):
            if classify_name(name := path.relative_to(top).as_posix()):
                files.append((name, path))
        for name, path in islice(files, _MAX_LOCAL_FILES):
            for target in self._locate([str(path)]):
                self.add_link(name, target)
            if os.path.isfile(path) and path.suffix != ".sample":
                # A file that the user cannot read does not run either.
                with suppress(OSError), path.open(encoding="utf-8", errors="replace") as file:
                    self.add_settings(name, file.read(_MAX_SETTINGS_BYTES))

    def _add_imports(self, path: str, text: str) -> None:
        paths = set(_resolve_words(path, [word[:300] for word in list_candidates(text)]))
        self._imported |= paths
        self._included |= paths

    def _follow_imports(self, git: Git, files: Mapping[str, ListedFile]) -> None:
        names = {path: self._list_aliases(path) for path in files} if self._imported else {}
        for _ in range(MAX_REFERENCE_DEPTH):
            blobs = {
                path: files[path] for path in names if self._imported.intersection(names[path])
            }
            for path, text in _read_texts(git, blobs).items():
                self._add_imports(path, text)
                del names[path]

    def _select_unread(self, blobs: Mapping[str, ListedFile]) -> dict[str, ListedFile]:
        unread = dict(blobs.items() - self._read_blobs)
        self._read_blobs.update(unread.items())
        return unread

    def _is_settings(self, path: str) -> bool:
        return is_manifest(path) or any(map(classify_name, self._list_aliases(path)))

    def _list_aliases(self, path: str) -> list[str]:
        """Return a path, and the other paths under which links lead to the same file."""
        names = [fold_path(path)]
        if "/" not in path:  # A link, or `core.hooksPath`, can name the top directory.
            names += [f"{link}/{names[0]}" for link in sorted(self._links.get("", ()))]
        for name in islice(names, _MAX_ALIASES):  # The list grows, and links can form a cycle.
            for prefix in list_prefixes(name):
                aliases = {link + name[len(prefix) :] for link in self._links.get(prefix, ())}
                names.extend(sorted(aliases.difference(names)))
        return names


def _resolve_words(source: str, words: list[str]) -> Iterator[str]:
    """Yield the paths that words in the file `source` may mean. Any prefix may be a variable."""
    directories = ["", *list_prefixes(source)[-3:-1]]
    for word in set(words):
        parts = word.split("/")[-_MAX_SCRIPT_DEPTH:]
        for suffix in ("/".join(parts[start:]) for start in range(len(parts))):
            for directory in directories:
                yield fold_path(posixpath.normpath(posixpath.join(directory, suffix)))


def is_manifest(path: str) -> bool:
    """Return whether a file describes an npm package."""
    return posixpath.basename(fold_path(path)) == _MANIFEST


def read_install_steps(
    manifest: str, called: Iterable[str] = (), *, with_callees: bool = True
) -> object:
    """Return the parts of a `package.json` that run at an installation or a commit.

    Args:
        manifest: The file's text. If it is invalid, all of it counts.
        called: The names of the scripts that hooks and settings run.
        with_callees: Whether to include the package's other scripts that those parts name.
    """
    try:
        package = json.loads(manifest.removeprefix("\ufeff"))
        scripts = dict(package.get("scripts", {}).items())
    except ValueError, AttributeError, RecursionError:
        return manifest
    hooks = {name: package[name] for name in _MANIFEST_HOOKS if name in package}
    steps = {}
    pending = list(filter(_INSTALL_SCRIPT.fullmatch, scripts))
    pending += [prefix + name for name in called for prefix in ("", "pre", "post")]
    while pending:
        name = pending.pop()
        if name in scripts:
            steps[name] = scripts.pop(name)
            words = re.findall(r"[\w:.-]+", str(steps[name])) if with_callees else []
            pending += [prefix + word for word in words for prefix in ("", "pre", "post")]
    return [hooks, steps]


def _read_texts(git: Git, blobs: Mapping[str, ListedFile]) -> dict[str, str]:
    """Return the text of each named git object, leaving out those that are larger than 1 MiB."""
    small = {name: blob for name, blob in blobs.items() if blob.size_bytes <= _MAX_SETTINGS_BYTES}
    if sum(blob.size_bytes for blob in small.values()) > _MAX_TOTAL_BYTES:
        raise GitError("the hooks and settings are too large to inspect; remove some of them")
    contents = read_blobs(git, [blob.object_id for blob in small.values()])
    return {name: data.decode(errors="replace") for name, data in zip(small, contents, strict=True)}
