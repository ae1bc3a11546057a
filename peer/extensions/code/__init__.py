"""Tasks that change a repository: checkouts, checks, the merge queue, the gate and the merge."""

from peer.kernel.manifest import Manifest


class Extension(Manifest):
    """The manifest of this extension."""

    requires = ("tasks",)
    commands = {
        "task allow": "commands.allow:allow_access",
        "task init": "commands.init:initialize",
    }
    command_traits = {"agent": ("task diff", "task fetch")}
    hooks = {"DemoHooks": "demo.night:NightAct", "SimulationHooks": "simulation.hooks:TaskWorkload"}
