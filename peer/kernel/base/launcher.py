"""Run a module of an installation that Python does not find by itself, such as a checkout.

`python launcher.py MODULE ARGUMENTS` behaves like `python -m MODULE ARGUMENTS`, but it imports the
packages that this file belongs to. `peer.home.version.python_command` uses it instead of
PYTHONPATH, which is under the control of whichever project the user is working in.

This file must not move: scheduled jobs and the hooks of agent programs name its path, and Codex
asks the user again whenever a hook's command changes. Its directories are neither packages nor a
layer, and it imports nothing of the project.
"""

import os
import runpy
import sys

if __name__ == "__main__":
    package_root = os.path.abspath(os.path.join(__file__, *[os.pardir] * 4))
    # A checkout keeps `soma_protocol` and `soma_registry` one level below the root.
    directories = [package_root] + [
        os.path.join(package_root, name)
        for name in ("protocol", "registry")
        if os.path.isdir(os.path.join(package_root, name, f"soma_{name}"))
    ]
    sys.path[:0] = [directory for directory in directories if directory not in sys.path]
    runpy.run_module(sys.argv.pop(1), run_name="__main__", alter_sys=True)
