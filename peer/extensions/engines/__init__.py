"""Engines: the agent programs and model APIs that run turns and tasks, and their sandbox."""

from peer.kernel.manifest import Manifest


class Extension(Manifest):
    """The manifest of this extension."""

    commands = {"agent engines": "commands.engines:command"}
