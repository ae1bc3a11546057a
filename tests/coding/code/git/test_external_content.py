"""Submodules and Git LFS files are filled in, stay read-only, and survive a merge."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from peer.coding.code.merging.merge import merge_tasks
from peer.coding.tasks.git.read_only import ChangeRefusedError
from peer.coding.tasks.submission.commands import submit_command
from soma_protocol.errors import UsageError
from tests.support.repositories import read_objects, run_git
from tests.support.tasks.external_content import (
    READ_ALL_CONTENT,
    SUBMODULE_COMMAND,
    add_encrypted_file,
    add_external_content,
    needs_git_crypt,
    needs_lfs,
)
from tests.support.tasks.git_repositories import (
    RepositoryPeer,
    list_accepted_scripts,
    run_attempt,
    run_script,
    shop,
)

__all__ = ["shop"]

pytestmark = [pytest.mark.integration, needs_lfs]

_COMMIT = "git -c user.name=a -c user.email=a commit -q --allow-empty -am change"
_FETCH_SUBMODULES = f"git {' '.join(SUBMODULE_COMMAND)} update --init --recursive"


def _read_working_tree(repository: Path) -> dict[Path, bytes]:
    """Return the files of a working tree, including those of its submodules."""
    paths = [path.relative_to(repository) for path in repository.rglob("*") if path.is_file()]
    return {path: (repository / path).read_bytes() for path in paths if path.parts[0] != ".git"}


@needs_git_crypt
def test_agent_and_check_see_the_content_and_a_merge_leaves_the_users_files_intact(
    shop: RepositoryPeer,
) -> None:
    """REPO-2, REPO-4, MORN-3."""
    add_external_content(shop.repo)
    add_encrypted_file(shop.repo)
    (shop.repo / "vendor/library/draft").write_text("uncommitted\n")
    expected = _read_working_tree(shop.repo) | {Path("price.txt"): b"right\n"}
    is_expanded = f"{READ_ALL_CONTENT} && grep -qa GITCRYPT old.secret"
    is_clean = 'test -z "$(git status --porcelain)"'
    task = shop.add_task(check=f"{is_expanded} && {is_clean} && sh test.sh")
    shop.run_until_idle(f"{is_expanded} && {is_clean} && echo right > price.txt; echo ok")
    assert (shop.reload(task).state, shop.get_metadata(task)["changed"]) == ("done", ["price.txt"])

    # These files now need their filters to be compared, and the merge must run the check again.
    shop.commit_files({"newer": ""})
    run_git(shop.repo, "config", "user.name", "Me")
    run_git(shop.repo, "config", "user.email", "me@example.org")
    for name in ("old.secret", "prices.csv"):
        (shop.repo / name).touch()
    merge_tasks(shop.peer, [])

    assert _read_working_tree(shop.repo) == expected | {Path("newer"): b""}
    assert run_git(shop.repo, "status", "--porcelain", "--ignore-submodules=untracked") == ""
    for repository in (shop.repo, *shop.list_mirrors()):
        assert b"plaintext" not in read_objects(repository)
    assert b"apples" not in read_objects(shop.repo)


def test_change_to_expanded_content_is_refused(shop: RepositoryPeer) -> None:
    """REPO-1."""
    scripts = [
        "echo heights > vendor/library/model.bin",
        "chmod +x vendor/library/model.bin",
        "ln -sf inner vendor/library/link",
        "touch vendor/library/inner/new",
        "rm vendor/library/inner/part",
        "rm -r vendor/library/inner",
        "git init -q vendor/library/nested",
        f"cd vendor/library; echo more >> part; {_COMMIT}",
        f"cd vendor/library/inner; {_COMMIT}",
        "cd vendor/library; echo more >> part; git update-index --assume-unchanged part",
        "cd vendor/library; echo more >> part; rm -rf .git",
        "echo apples,13 > prices.csv",
        "mv prices.csv original.log; ln -s original.log prices.csv",
        "cp prices.csv copy.csv",
        "rm prices.csv",
    ]
    add_external_content(shop.repo)
    assert (
        list_accepted_scripts(shop, [f"echo right > price.txt; {line}" for line in scripts]) == []
    )


def test_agent_that_restores_a_submodule_finishes_with_the_rest_of_its_work(
    shop: RepositoryPeer,
) -> None:
    """REPO-1, REPO-2: ignored files and a pointer in place of LFS content are no changes."""
    add_external_content(shop.repo)
    task = shop.add_task()
    shop.run_until_idle(
        "if [ -e new ]; then git -C vendor/library checkout -q part;"
        " else touch new vendor/library/part.o vendor/library/build.log;"
        " git show HEAD:prices.csv > prices.csv; echo more >> vendor/library/part; fi; echo ok"
    )
    assert (shop.reload(task).state, shop.get_metadata(task)["changed"]) == ("done", ["new"])
    assert "vendor/library/part" in shop.list_prompts()[1]


def test_checkout_that_moves_to_a_new_base_keeps_its_content(shop: RepositoryPeer) -> None:
    """REPO-2."""
    add_external_content(shop.repo)
    returned = shop.add_task()
    shop.add_task("add another file")
    shop.run_until_idle(f"{READ_ALL_CONTENT} && touch $$.txt; echo ok")
    submit_command(shop.peer, shop.reload(returned), "reject", "once more")
    shop.run_until_idle(f"{READ_ALL_CONTENT} && git diff --quiet && touch again; echo ok")
    assert shop.reload(returned).state == "done"
    assert "again" in shop.get_metadata(returned)["changed"]


def test_content_that_the_checkout_fetches_itself_is_unchanged_and_read_only(
    shop: RepositoryPeer, tmp_path: Path
) -> None:
    """REPO-1, REPO-2: the user has fetched none of it."""
    add_external_content(shop.repo)
    for name in ("lfs", "modules"):
        shutil.rmtree(shop.repo / ".git" / name)
    shutil.rmtree(shop.repo / "vendor/library")
    task = shop.add_task()
    shop.repo.rename(tmp_path / "elsewhere")
    is_missing = 'grep -q sha256 prices.csv; test -z "$(ls -A vendor/library)"'
    fetch = f"{_FETCH_SUBMODULES}; echo apples,12 > prices.csv; test -f vendor/library/inner/part"
    assert run_attempt(shop, task, f"{is_missing}; {fetch}; touch new").changed_files == ("new",)
    with pytest.raises(ChangeRefusedError):
        run_attempt(shop, task, "echo more >> vendor/library/inner/part")


def test_checkout_has_the_recorded_commit_of_a_submodule_that_the_user_has_removed_since(
    shop: RepositoryPeer,
) -> None:
    """REPO-2."""
    add_external_content(shop.repo)
    task = shop.add_task()
    run_git(shop.repo, "rm", "-qf", "vendor/library", "prices.csv")
    run_git(shop.repo, "commit", "-qm", "remove the content")
    run_script(shop, task, f"{READ_ALL_CONTENT} || exit 1; {_FETCH_SUBMODULES}")


def test_no_program_of_a_submodule_runs_and_the_checkout_shares_nothing_with_the_user(
    shop: RepositoryPeer, tmp_path: Path
) -> None:
    """REPO-4."""
    add_external_content(shop.repo)
    marker = tmp_path / "ran"
    settings = ("core.fsmonitor", "filter.lfs.process", "uploadpack.packObjectsHook")
    configure = "; ".join(f"git config {name} 'touch {marker}'" for name in settings)
    for directory in ("", "vendor/library"):
        subprocess.run(["sh", "-ec", configure], cwd=shop.repo / directory, check=True)
    task = shop.add_task()
    script = f"{READ_ALL_CONTENT} || exit 1; cd vendor/library; {configure}; touch part"
    assert run_attempt(shop, task, script).changed_files == ()
    assert not marker.exists()
    for path in filter(Path.is_file, shop.get_task_dir(task).glob("repo*/**/*")):
        assert path.stat().st_nlink == 1
        assert bytes(shop.repo) not in path.read_bytes(), path


def test_submodule_that_git_always_reports_as_modified_is_unchanged(
    shop: RepositoryPeer,
) -> None:
    """REPO-2."""
    library = shop.repo / "library"
    library.mkdir()
    run_git(library, "init", "-q")
    (library / "run.bat").write_bytes(b"echo\r\n")
    run_git(library, "add", ".")
    (library / ".gitattributes").write_text("*.bat text\n")
    run_git(library, "add", ".gitattributes")
    run_git(library, "commit", "-qm", "start")
    run_git(shop.repo, "add", "library")
    run_git(shop.repo, "commit", "-qm", "add a library")
    assert run_attempt(shop, shop.add_task(), "test -f library/run.bat").changed_files == ()


def test_damaged_lfs_content_is_not_given_to_an_agent(shop: RepositoryPeer) -> None:
    """REPO-2."""
    add_external_content(shop.repo)
    [stored] = filter(Path.is_file, (shop.repo / ".git/lfs/objects").rglob("*"))
    stored.write_text("apples,13\n")
    with pytest.raises(UsageError):
        run_script(shop, shop.add_task(), "true")
    shutil.rmtree(shop.repo / ".git/lfs/objects")
    run_script(shop, shop.add_task(), "grep -q sha256 prices.csv")
