"""Worktrees of git: each task that changes a repository has one, on a branch of its own.

Rules: our calls of git run no program that a repository brings along or names in its settings: no
hook, no filter, no monitor. What the owner's account has set holds, so Git LFS works. An agent may
have changed whatever lies in its worktree, also where that says to belong; so a file beside it
remembers. What is in no commit stays until a person says otherwise; branches always stay. Between
attempts a branch is free: people can switch to it, add to it, and delete it.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress

from peer.core.rows import one_line
from peer.storage.paths import write_private
from peer.tasks import packs
from protocol.errors import SomaError, UsageError
from protocol.records import record

FOLDER = "repo"  # of the worktree, in the folder of its task
_NOTE, _FRESH = "repo.json", "check"
_SETTINGS = {
    "core.hooksPath": os.devnull, "core.fsmonitor": "false", "submodule.recurse": "false",
    "gc.auto": "0", "maintenance.auto": "false", "core.alternateRefsCommand": "true",
}  # fmt: skip
_ENVIRONMENT = {
    "GIT_ALLOW_PROTOCOL": "",  # a partial clone would call what its settings name
    "GIT_NO_LAZY_FETCH": "1",  # also while another repository is asked
    "GIT_LFS_SKIP_SMUDGE": "1",  # which would ask the server that the repository names
    "GIT_TERMINAL_PROMPT": "0",
    "LC_ALL": "C",
}
_PROGRAM = re.compile(r"(filter|lfs\.extension)\.").match
_HOOK = re.compile(r"(hook\..*)\.").match  # since git 2.54 settings have hooks, too
_LINK = "160000"  # the mode of another repository within one
# Of a commit of others: its files on a disk, and their list, which has room for some 250,000.
tree_bytes_max, list_bytes_max, _BLOCK_BYTES = 4 << 30, 32 << 20, 4_096


@record
class Worktree:
    """`git`: the directory of its repository, `own` the worktree's part of that; `base`: a commit.

    At `base` its branch began.
    """

    folder: str
    git: str
    own: str
    branch: str
    base: str


class Git:
    """Calls of git in a folder; `where` names the repository where the folder is not asked."""

    def __init__(self, folder: str, **where: str) -> None:
        self._folder = folder
        mine = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
        self._environment = {**mine, **_ENVIRONMENT, **where}
        self._set(_SETTINGS)
        self._set(_SETTINGS | self._without_programs())

    def _set(self, settings: Mapping[str, str]) -> None:
        """Settings that win over those in files."""
        self._environment["GIT_CONFIG_COUNT"] = str(len(settings))
        for number, (name, value) in enumerate(settings.items()):
            self._environment[f"GIT_CONFIG_KEY_{number}"] = name
            self._environment[f"GIT_CONFIG_VALUE_{number}"] = value

    def _without_programs(self) -> dict[str, str]:
        """For each program that the repository's settings name: what the owner's say, or none."""
        words = self("config", "--list", "--show-scope", "-z").split("\0")
        if "command" not in words[::2]:
            raise UsageError("git is too old here; install 2.31 or newer")
        usual, void = dict[str, str](), dict[str, str]()
        for scope, said in zip(words[::2], words[1::2], strict=False):
            name, _, value = said.partition("\n")
            if scope not in ("local", "worktree"):
                usual[name] = value
            elif _PROGRAM(name):
                void[name] = usual.get(name, "")
            elif found := _HOOK(name):
                void[f"{found[1]}.enabled"] = "false"
        return void

    def __call__(self, *words: str, given: str | bytes = "", **more: str) -> str:
        """What a call prints; `more` is for its environment. SomaError with what git says."""
        try:
            ran = subprocess.run(
                ["git", *words], cwd=self._folder, env=self._environment | more,
                input=os.fsencode(given), capture_output=True, check=False,
            )  # fmt: skip
        except OSError as error:
            missing = isinstance(error, FileNotFoundError) and os.path.isdir(self._folder)
            why = "it is not installed" if missing else f"{self._folder}: {error.strerror}"
            raise UsageError(f"git cannot be run: {why}") from error
        if ran.returncode:
            said = ran.stderr.decode(errors="replace")
            fatal = re.search(r"^(?:fatal|error): (.*)", said, re.MULTILINE)
            why = fatal[1] if fatal else said or f"it ended with {ran.returncode}"
            raise SomaError(f"git {words[0]}: {one_line(why, 300)}")
        return os.fsdecode(ran.stdout).removesuffix("\n")

    def at_most(self, bytes_max: int, *words: str) -> bytes | None:
        """What a call prints; None where it fails, or prints more: then it is ended."""
        with subprocess.Popen(
            ["git", *words], cwd=self._folder, env=self._environment, stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE, stderr=subprocess.DEVNULL,
        ) as process:  # fmt: skip
            assert process.stdout is not None
            said = process.stdout.read(bytes_max + 1)
        return None if process.returncode or len(said) > bytes_max else said

    def maybe(self, *words: str) -> str:
        """The same; nothing where git finds nothing."""
        try:
            return self(*words)
        except UsageError:
            raise
        except SomaError:
            return ""

    def commit(self, name: str) -> str:
        """The commit that has a name, or nothing."""
        return self.maybe("rev-parse", "--verify", "--quiet", f"{name}^{{commit}}")


def branch_of(task: str) -> str:
    """The branch on which a task is done."""
    return f"peer/{task[:8]}"


def uncommitted(repo: str) -> int:
    """How many files of a repository differ from its last commit, or are in none."""
    return len(Git(repo).maybe("status", "--porcelain", "--no-renames").splitlines())


def found(path: str) -> tuple[str, str]:
    """The git directory of a repository, and its commit now; UsageError where work cannot begin."""
    if not os.path.isdir(path):
        raise UsageError(f"{path} is no folder")
    try:
        git = Git(path)
        where = git("rev-parse", "--path-format=absolute", "--git-common-dir")
    except UsageError:
        raise
    except SomaError as error:
        raise UsageError(f"{path} is no repository that can be used ({error})") from error
    commit = git.commit("HEAD")
    if not commit:
        raise UsageError(f"{path} has no commit yet; make the first one")
    if git.maybe("rev-parse", "--verify", "--quiet", "refs/heads/peer"):
        raise UsageError(f"{path} has a branch `peer`, so there can be no peer/…; rename it")
    return where, commit


def prepared(task_folder: str, repo: str, branch: str) -> Worktree:
    """The worktree of a task, made where there is none yet; SomaError where git refuses."""
    known, folder = opened(task_folder), os.path.join(task_folder, FOLDER)
    where, head = (known.git, "") if known else found(repo)
    git = Git(where, GIT_DIR=where)
    _check_free(git, branch, folder)
    if known is not None:
        _unlock(known)
        _go_on(known)
        return known
    if not git.commit(branch):
        git("update-ref", f"refs/heads/{branch}", head)
    own = _add(git, folder, branch)
    base = git.maybe("merge-base", head, branch) or head
    note = {"git": where, "own": own, "branch": branch, "base": base}
    write_private(os.path.join(task_folder, _NOTE), json.dumps(note).encode())
    return Worktree(folder, **note)


def opened(task_folder: str) -> Worktree | None:
    """The worktree of a task; None where there is none, or one that was not finished."""
    folder, note = os.path.join(task_folder, FOLDER), os.path.join(task_folder, _NOTE)
    try:
        with open(note, encoding="utf-8") as file:
            return Worktree(folder, **json.load(file)) if os.path.isdir(folder) else None
    except FileNotFoundError:
        return None
    except (OSError, TypeError, ValueError) as error:
        raise SomaError(
            f"{note} is damaged; see what is left in {folder}, and delete both"
        ) from error


def _go_on(tree: Worktree) -> None:
    """Let a worktree have its branch again, with what people added; not where it still has one."""
    git, branch = _inside(tree), f"refs/heads/{tree.branch}"
    if git.maybe("symbolic-ref", "--quiet", "HEAD"):
        return
    head = git.commit("HEAD")
    tip = git.commit(branch) or head
    if git.maybe("merge-base", head, tip) == head:
        git("read-tree", "-m", "-u", head, tip)
        git("update-ref", branch, tip)
        git("symbolic-ref", "HEAD", branch)


def _unlock(tree: Worktree) -> None:
    """Forget the locks of programs that were killed; nobody is at work there."""
    for path in (
        os.path.join(tree.own, "index.lock"), os.path.join(tree.own, "HEAD.lock"),
        os.path.join(tree.git, "refs", "heads", f"{tree.branch}.lock"),
    ):  # fmt: skip
        with suppress(FileNotFoundError):
            os.unlink(path)


def _add(git: Git, folder: str, *words: str) -> str:
    """Make a worktree in place of what an interruption left there; returns its git directory."""
    _delete(folder)
    git("worktree", "add", "--quiet", "--force", "--force", *words[:-1], folder, words[-1])
    with open(os.path.join(folder, ".git"), encoding="utf-8") as file:
        return file.read().removeprefix("gitdir:").strip()


def _drop(git: Git, folder: str) -> None:
    """Delete a worktree, and what the repository knows of it."""
    _delete(folder)
    git.maybe("worktree", "remove", "--force", "--force", folder)


def _delete(folder: str) -> None:
    """Also what programs have protected from that."""
    if os.path.islink(folder):
        os.unlink(folder)
    for path, folders, _ in os.walk(folder):
        for name in folders:
            if not os.path.islink(inner := os.path.join(path, name)):
                os.chmod(inner, 0o700)
    if os.path.lexists(folder):
        shutil.rmtree(folder)


def _inside(tree: Worktree) -> Git:
    return Git(tree.folder, GIT_DIR=tree.own, GIT_COMMON_DIR=tree.git, GIT_WORK_TREE=tree.folder)


def commit_work(tree: Worktree, author: str, message: str) -> str:
    """Commit whatever git does not ignore in a worktree to its branch; returns the commit.

    Nobody may be at work there. Where the agent has gone to another branch, the task's own gets
    what is there as well, and loses nothing.
    """
    _unlock(tree)
    git, branch = _inside(tree), f"refs/heads/{tree.branch}"
    # `git add` would look into repositories within this one, and run what their settings name.
    # What is new comes last: it may lie in a folder in place of a file.
    names = git("ls-files", "-z", "--modified")
    names += git("ls-files", "-z", "--others", "--exclude-standard")
    git("update-index", "-z", "--add", "--remove", "--replace", "--stdin", given=names)
    made = git("write-tree")
    heads = [commit for name in ("HEAD", branch) if (commit := git.commit(name))] or [tree.base]
    parents = git("merge-base", "--independent", *heads).split()
    commit = parents[0]
    if len(parents) > 1 or git("rev-parse", f"{commit}^{{tree}}") != made:
        commit = _commit(git, made, parents, author, message)
    git("update-ref", "-m", "peer", branch, commit)
    git("update-ref", "--no-deref", "-m", "peer", "HEAD", commit)
    return commit


def _commit(git: Git, made: str, parents: Sequence[str], author: str, message: str) -> str:
    who = {f"GIT_{role}_{what}": author for role in ("AUTHOR", "COMMITTER")
           for what in ("NAME", "EMAIL")}  # fmt: skip
    named = [word for parent in parents for word in ("-p", parent)]
    return git("commit-tree", made, *named, "-m", message, **who)


def bundle(repo: str, branch: str, path: str, since: str = "") -> bool:
    """Write the commits of a branch to a file, with `since` only those after that one.

    Of a branch that has not begun, those of HEAD. False: there are none.
    """
    found(repo)
    git = Git(repo)
    name = f"refs/heads/{branch}" if git.commit(branch) else "HEAD"
    if git.commit(name) == since:
        return False
    if git("rev-parse", "--is-shallow-repository") == "true":
        raise UsageError(f"{repo} has only some of its history; `git fetch --unshallow` there")
    git("bundle", "create", "--quiet", path, name, *([f"^{since}"] if since else []))
    return True


def take_in(task_folder: str, repo: str, branch: str, path: str, author: str) -> None:
    """Add the commits of a file to the branch of a task; a repository is made where none is.

    What else is on that branch stays, too. SomaError where git refuses.
    """
    if opened(task_folder) is not None:
        commit_work(prepared(task_folder, repo, branch), author, "What an earlier attempt left")
    if not os.path.exists(repo):
        Git(task_folder)("init", "--quiet", "--bare", repo)
    git = Git(repo)
    _check_free(git, branch, os.path.join(task_folder, FOLDER))
    # Old histories have flaws, and a repository of the task itself holds nothing else.
    commit = _unbundled(git, path, strict=os.path.dirname(repo) != task_folder)
    tips = [tip] if (tip := git.commit(branch)) else []
    heads = git("merge-base", "--independent", commit, *tips).split()
    if len(heads) > 1:
        made = git("rev-parse", f"{commit}^{{tree}}")
        heads = [_commit(git, made, heads, author, f"What {author} did")]
    git("update-ref", "-m", "peer", f"refs/heads/{branch}", heads[0])
    if not git.commit("HEAD"):
        git("update-ref", "HEAD", heads[0])


def _unbundled(git: Git, path: str, *, strict: bool) -> str:
    """The first commit that a bundle names, once git has all of it; SomaError where it lies.

    `git bundle unbundle` looks at no object, and would leave the repository damaged.
    """
    heads = git("bundle", "list-heads", path).split()
    with open(path, "rb") as file:
        while file.readline() not in (b"\n", b""):
            continue
        pack = file.read()
    packs.check_size(pack, 20 if git("rev-parse", "--show-object-format") == "sha1" else 32)
    git("index-pack", "--stdin", "--fix-thin", *["--strict"] * strict, given=pack)
    if not heads or git.commit(heads[0]) != heads[0]:
        raise SomaError("the bundle that came names no commit")
    # A few small folders that name each other many times are millions of files.
    listed = git.at_most(list_bytes_max, "ls-tree", "-r", "-t", "-l", "--full-tree", heads[0])
    sizes = (line.split()[3] for line in (listed or b"").splitlines())
    total = sum(_BLOCK_BYTES + (int(size) if size.isdigit() else 0) for size in sizes)
    if listed is None or total > tree_bytes_max:
        raise SomaError(
            "the commit that came is too large or not whole: it may have some 250,000 files, of"
            f" {tree_bytes_max >> 30} GiB together"
        )
    return heads[0]


def _check_free(git: Git, branch: str, folder: str) -> None:
    """SomaError where a person has a branch checked out."""
    at = git("for-each-ref", "--format=%(worktreepath)", f"refs/heads/{branch}")
    if at and os.path.realpath(at) != os.path.realpath(folder):
        raise SomaError(f"{branch} is checked out in {at}; switch to another branch there")


def changed(tree: Worktree, commit: str) -> list[str]:
    """The files that differ between the start of a task and a commit."""
    git = _inside(tree)
    names = git("diff-tree", "-r", "-z", "--name-only", "--no-renames", tree.base, commit)
    return names.split("\0")[:-1]


def hash_of(tree: Worktree, commit: str) -> str:
    """What names all files of a commit with what is in them."""
    return _inside(tree)("rev-parse", f"{commit}^{{tree}}")


@contextmanager
def fresh(tree: Worktree, commit: str) -> Iterator[str]:
    """A folder with a commit and nothing else, for as long as the block runs."""
    folder = os.path.join(os.path.dirname(tree.folder), _FRESH)
    git = Git(tree.git, GIT_DIR=tree.git)
    _add(git, folder, "--detach", commit)
    try:
        yield folder
    finally:
        _drop(git, folder)


def can_go(task_folder: str) -> str:
    """Why the worktree of a task has to stay; empty where all that is in it was committed."""
    try:
        tree = opened(task_folder)
        if tree is None:
            return ""
        git = _inside(tree)
        left = git(
            "ls-files", "-z", "--modified", "--others", "--directory", "--no-empty-directory"
        )
        if left:
            return f"{one_line(left.split(chr(0))[0], 80)} in {tree.folder} is in no commit"
        for one in git("ls-files", "-z", "--stage").split("\0"):
            name = one.partition("\t")[2]
            if one.startswith(_LINK) and os.listdir(os.path.join(tree.folder, name)):
                return f"{one_line(name, 80)} in {tree.folder} is a repository of its own"
        if git("write-tree") != hash_of(tree, "HEAD") or not git(
            "for-each-ref", "--count=1", "--contains", "HEAD"
        ):
            return f"changes in {tree.folder} are on no branch"
    except (OSError, SomaError) as error:
        return f"{os.path.join(task_folder, FOLDER)} cannot be looked at ({error})"
    return ""


def remove(task_folder: str, *, anyway: bool = False) -> str:
    """Delete the worktree of a task, or say why it stays; `anyway`: a person agreed to all of it.

    Its branch stays, unless nothing was done on it.
    """
    why = "" if anyway else can_go(task_folder)
    if why or (tree := opened(task_folder)) is None:
        return why
    os.unlink(os.path.join(task_folder, _NOTE))  # from now on nothing here counts as whole
    _delete(tree.folder)
    if os.path.isdir(tree.git):
        git = Git(tree.git, GIT_DIR=tree.git)
        for name in (FOLDER, _FRESH):
            _drop(git, os.path.join(task_folder, name))
        if git.commit(tree.branch) == tree.base:
            git.maybe("update-ref", "-d", f"refs/heads/{tree.branch}", tree.base)
    return ""


def has(repo: str, task: str) -> bool:
    """Whether a repository has the branch of a task."""
    where, _ = found(repo)
    return bool(Git(where, GIT_DIR=where).commit(branch_of(task)))


def merged(repo: str, commit: str) -> list[str]:
    """The branches of people that have a commit; none where the repository is gone."""
    with suppress(SomaError):
        asked = ("--format=%(refname:lstrip=2)", f"--contains={commit}", "refs/heads")
        names = Git(repo)("for-each-ref", *asked).split()
        return [name for name in names if not name.startswith(branch_of(""))]
    return []


def bring(repo: str, task: str, into: str, name: str | None) -> str:
    """Bring the branch of a task to another repository, or to another name; returns that.

    UsageError where there is another branch of this name.
    """
    branch = branch_of(task)
    (where, _), (there, _) = found(repo), found(into)
    if there == where and name in (None, branch):
        return branch
    ref = f"refs/heads/{branch}:refs/heads/{name or branch}"
    try:
        git = Git(there, GIT_DIR=there)
        git("fetch", "--quiet", "--no-tags", where, ref, GIT_ALLOW_PROTOCOL="file")
    except SomaError as error:
        raise UsageError(f"{into} does not take it ({error}); try --branch NAME") from error
    return name or branch
