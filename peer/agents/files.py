"""Open the files that a caller attaches to a message, or reads as documents (FILES-1).

An engine's tools run outside its sandbox, and its paths are untrusted. It may therefore attach only
files below the directories that it can read itself, and each is opened without following a link.
A command or a function has the user's rights, so only the closed parts of a home are refused.
Every runner can pass on the attachments of its turn, although those lie in the home.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from pathlib import PurePath

from peer.agents.connections.secrets import mask_secrets
from peer.agents.definition.config import AgentConfig, load_agent_config
from peer.agents.definition.paths import list_private_paths, select_granted_folders
from peer.agents.journal.replay import find_calling_turn
from peer.agents.peers import open_host
from peer.agents.runner.launcher import INPUTS_FOLDER, get_turn_folder
from peer.agents.turns.causes import list_file_names
from peer.bus.mail.attachments import AttachmentSource, format_file_name, make_file_source
from peer.bus.mail.save_attachments import save_attachments
from peer.home.agent_facts import is_agent_home
from peer.home.caller import get_agent_name, get_turn_path
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.blobs import CHUNK_BYTES
from peer.home.storage.mail.messages import StoredMessage
from peer.home.storage.paths import expand_user_path
from peer.platform.deletion import delete_tree
from peer.platform.untrusted_files import open_untrusted_file
from peer.trust.governance.secret_screening import refuse_closed_path
from soma_protocol.errors import UsageError


def open_attachments(peer: LocalPeer, paths: Sequence[str]) -> list[AttachmentSource]:
    """Return a source for each file that the peer's caller has named. None is read yet.

    Raises:
        UsageError: An engine has named a file that it may not read.
        HumanNeededError: An agent has named a file in a closed part of a home.
    """
    paths = list(map(expand_user_path, paths))
    if not (get_agent_name(peer.caller) and is_agent_home(peer.home)):
        return list(map(make_file_source, paths))
    config = load_agent_config(peer.home)
    inputs = _locate_inputs(peer)
    sources = []
    for path in paths:
        if inputs and _is_below(path, inputs):
            sources.append(_make_untrusted_source(inputs, path))
        elif config.engines:
            sources.append(_make_engine_source(peer, config, path))
        else:
            refuse_closed_path(path, peer)
            sources.append(make_file_source(path))
    return sources


def read_document(peer: LocalPeer, path: str) -> str:
    """Return the text of a PDF file or a spreadsheet that the peer's caller could attach.

    Raises:
        UsageError: The file cannot be read, or an engine may not read it.
        HumanNeededError: An agent has named a file in a closed part of a home.
        SomaError: The file yields no text; see `extract_text`.
    """
    from peer.agents.documents import extract_text  # Sending a message needs no sandbox.

    [source] = open_attachments(peer, [path])
    needs_sandbox = is_agent_home(peer.home) and load_agent_config(peer.home).has_sandbox
    text = extract_text(source.read(), needs_sandbox=needs_sandbox)
    return mask_secrets(peer, text)  # A file's own encodings hide a secret from `mask_files`.


def save_to_inputs(agent: LocalPeer, message: StoredMessage) -> list[str]:
    """Put a message's attachments where the calling turn can read them, and return their paths.

    Raises:
        SomaError: An attachment is lost or damaged, or cannot be written.
    """
    inputs = _locate_inputs(agent)
    if inputs is None or not list_file_names(message):
        return []
    folder = os.path.join(inputs, message.id[:8])
    if not os.path.isdir(folder) or len(os.listdir(folder)) < len(list_file_names(message)):
        delete_tree(folder)  # An earlier attempt may have saved only some.
        os.makedirs(folder)
        save_attachments(agent, message, folder)
    return [os.path.join(folder, name) for name in sorted(os.listdir(folder))]


def save_files_to_inputs(
    agent: LocalPeer, name: str, files: Sequence[AttachmentSource]
) -> list[str]:
    """Put files into a folder that the calling turn can read, and return their paths."""
    inputs = _locate_inputs(agent) if files else None
    if inputs is None:
        return []
    folder = os.path.join(inputs, name)
    delete_tree(folder)
    os.makedirs(folder)
    paths = [os.path.join(folder, os.path.basename(file.name)) for file in files]
    for file, path in zip(files, paths, strict=True):
        with open(path, "xb") as copy:
            copy.writelines(file.read())
    return paths


def _locate_inputs(peer: LocalPeer) -> str | None:
    """Return the directory with the attachments of the calling turn, or None if it has none."""
    turn = find_calling_turn(peer)
    if turn is None:
        return None
    # Of the simulated turns, only that of an engine has a directory.
    if peer.folder is None or peer.identity.is_simulated:
        path = get_turn_path()
        return os.path.join(os.path.dirname(path), INPUTS_FOLDER) if path else None
    return os.path.join(get_turn_folder(peer.folder, turn.id), INPUTS_FOLDER)


def _make_engine_source(agent: LocalPeer, config: AgentConfig, path: str) -> AttachmentSource:
    # The text alone decides, because the links in a path can change at any moment.
    path = os.path.normpath(os.path.join(config.directory, path))
    # A simulated agent has neither a home nor a host.
    with open_host(agent) if agent.folder else nullcontext(agent) as host:
        granted = select_granted_folders(host, agent.name, config)
        private = list_private_paths(host)
    roots = (config.directory, *granted.read_only, *granted.writable)
    root = next((root for root in roots if _is_below(path, root)), None)
    if root is None:
        raise UsageError(
            f"you may not use {path}",
            "name a file from your directory, from a folder that you may read, or from a message"
            " (`read_message` gives its current path)",
        )
    # A login can lie inside the agent's directory. Some file systems ignore case.
    hidden = [entry for entry in map(str.casefold, private) if _is_below(entry, root.casefold())]
    if any(_is_below(path.casefold(), entry) for entry in hidden):
        raise UsageError(f"{path} holds a key or a login", "do not use it")
    refuse_closed_path(path, agent)
    return _make_untrusted_source(root, path)


def _is_below(path: str, directory: str) -> bool:
    return PurePath(path).is_relative_to(directory)


def _make_untrusted_source(root: str, path: str) -> AttachmentSource:
    def read() -> Iterator[bytes]:
        with open_untrusted_file(root, path) as file:
            while chunk := file.read(CHUNK_BYTES):
                yield chunk

    return AttachmentSource(format_file_name(path), read, root)
