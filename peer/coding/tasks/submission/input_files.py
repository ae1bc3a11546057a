"""Read the files that a tool or the dashboard attaches to a task (ATTACH-2).

These callers run outside the sandbox, and their paths are untrusted. Each file is therefore read
once, from below one directory and without following links, and only its content is passed on.
"""

from __future__ import annotations

import io
import os
from collections.abc import Mapping, Sequence
from pathlib import Path

from peer.bus.mail.attachments import MAX_FILE_BYTES, AttachmentSource
from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.repository.uncommitted import ENVIRONMENT_FILE
from peer.engines.sandbox.paths import has_prefix
from peer.engines.sandbox.policy import list_private_paths
from peer.home.local_peer import LocalPeer
from peer.home.secrets import SecretDetector
from peer.platform.encoding import decode_bytes, find_byte_order_mark
from peer.platform.untrusted_files import copy_untrusted_file
from peer.trust.governance.secret_screening import refuse_closed_path, refuse_secrets
from soma_protocol import limits
from soma_protocol.errors import SecretError, UsageError


def read_input_files(peer: LocalPeer, root: str, paths: Sequence[str]) -> dict[str, bytes]:
    """Return the contents of files below the absolute path `root`, by file name.

    Raises:
        UsageError: There are too many files, two have the same name, or one is not a regular file
            of acceptable size below `root`.
        HumanNeededError: A file is in a closed part of a home.
        SecretError: A file seems to contain a secret.
    """
    _check_names([Path(path).name for path in paths])
    contents: dict[str, bytes] = {}
    for path in paths:
        refuse_closed_path(os.path.join(root, path), peer)
        buffer = io.BytesIO()
        copy_untrusted_file(root, path, buffer, MAX_FILE_BYTES)
        name = Path(path).name
        contents[name] = buffer.getvalue()
        _screen_content(peer, name, contents[name], [root])
    return contents


def add_uploaded_files(
    peer: LocalPeer, contents: Mapping[str, bytes], uploads: Sequence[AttachmentSource]
) -> dict[str, bytes]:
    """Add uploads to some contents by file name. The errors are those of `read_input_files`."""
    _check_names([*contents, *(upload.name for upload in uploads)])
    added = {upload.name: b"".join(upload.read()) for upload in uploads}
    for name, data in added.items():
        if len(data) > MAX_FILE_BYTES:
            raise UsageError(f"{name} is larger than {MAX_FILE_BYTES >> 20} MiB", "attach a part")
        _screen_content(peer, name, data, [])
    return {**contents, **added}


def _check_names(names: Sequence[str]) -> None:
    if len(names) > limits.attachments_max:
        raise UsageError(f"more than {limits.attachments_max} files are attached; combine some")
    for name in names:
        if name in ("", os.curdir, os.pardir):
            raise UsageError("an attachment is not a file", "choose a file")
        if names.count(name) > 1:
            raise UsageError(f"two input files are named {name}; rename one")
        if ENVIRONMENT_FILE.search(name):
            raise SecretError(f"{name} may contain passwords", "do not attach it")


def _screen_content(peer: LocalPeer, name: str, data: bytes, roots: Sequence[str]) -> None:
    text = decode_bytes(data).text if find_byte_order_mark(data) else data.decode(errors="replace")
    refuse_secrets(peer, text, f"the attachment {name}", detector=SecretDetector(peer, roots))


def refuse_credentials(host: LocalPeer, root: str, paths: Sequence[str]) -> None:
    """Raise UsageError if a path below `root` is a key or login that the host's sandboxes hide."""
    # Some file systems ignore case.
    top = os.path.realpath(root).casefold()
    private = map(str.casefold, list_private_paths(host) if paths else ())
    hidden = [path for path in private if has_prefix(path, [top])]
    for path in paths:
        if "\0" not in path and has_prefix(os.path.realpath(Path(root, path)).casefold(), hidden):
            raise UsageError(f"{path} holds a key or a login", "do not attach it")


def read_repository_files(
    peer: LocalPeer,
    repo: str,
    paths: Sequence[str],
    *,
    remedy: str = "the user can attach any file with `peer do --attach FILE`",
) -> dict[str, bytes]:
    """Apply `read_input_files` to a working tree, of which only committable files may be read.

    Raises:
        UsageError: There is no working tree, or a file is ignored or has a git filter.
    """
    if not paths:
        return {}
    repository = UserRepository(repo) if repo else None
    if repository is None or not repository.working_tree:
        raise UsageError(f"attachments come from the task's repository, so name one; {remedy}")
    refuse_credentials(peer, repository.working_tree, paths)
    contents = read_input_files(peer, repository.working_tree, paths)
    # The working tree has the plain text of a file that a filter such as git-crypt encrypts.
    filtered = repository.list_filtered_paths(paths)
    git = repository.open_top()
    for path in paths:
        is_listed = git.query("ls-files", "-co", "--exclude-standard", "--", f":(literal){path}")
        if path in filtered or not is_listed:
            raise UsageError(f"git ignores or filters {path}; {remedy}")
    return contents
