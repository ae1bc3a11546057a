"""The place at which an extension adds an act to the demo."""

from __future__ import annotations

from peer.interfaces.demo.scenes import Demo


class DemoHooks:
    """A further act of the demo."""

    def prepare(self) -> dict[str, str]:
        """Return the variables that the act needs, or raise `SomaError` if it cannot run."""
        return {}

    def play(self, demo: Demo) -> dict[str, object]:
        """Play the act after those of the core, and return its fields of the JSON result."""
        return {}
