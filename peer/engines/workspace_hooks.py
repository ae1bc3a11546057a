"""Tell the core which files of an agent's directory an engine's prompt has."""

from __future__ import annotations

from peer.agents.definition.config import AgentConfig
from peer.agents.definition.directory import CHECKLIST_FILE
from peer.agents.definition.hooks import Omission, WorkspaceHooks
from peer.agents.workspace.reader import Workspace
from soma_protocol.errors import UsageError


class EngineWorkspaceHooks(WorkspaceHooks):
    """The answers of the reader that builds the prompts."""

    def list_omissions(self, config: AgentConfig, *, with_minor: bool) -> list[Omission]:
        workspace = Workspace(config.directory)
        unloaded = list(workspace.list_unloaded_files(config.answer_files)) if with_minor else []
        return [*workspace.omissions, *unloaded]

    def list_instructions(self, config: AgentConfig) -> list[str]:
        workspace = Workspace(config.directory)
        return [*map(workspace.resolve, [*workspace.instructions, *workspace.skills])]

    def list_loaded_texts(self, config: AgentConfig) -> list[str]:
        workspace = Workspace(config.directory)
        return [*workspace.instructions.values(), *workspace.notes.values()]

    def check_edit(self, config: AgentConfig, path: str, previous: str, content: str) -> None:
        before = Workspace(config.directory)
        after = Workspace(config.directory, {path: content})
        # The agent may have written the imported file, which the diff does not show.
        if imported := set(after.sources) - set(before.sources):
            raise UsageError(f"the change would import {min(imported)}", "propose the text itself")
        if not config.engines or path == CHECKLIST_FILE:
            return
        is_longer = len(content) > len(previous)
        known = {omission.subject for omission in before.omissions} - {path if is_longer else ""}
        for omission in after.omissions:
            is_order = omission.subject in (path, *before.instructions, *before.skills)
            if is_order and omission.subject not in known:
                problem = f"with this change, {omission.subject} {omission.problem}"
                raise UsageError(problem, omission.remedy)
