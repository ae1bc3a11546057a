"""Define an agent: its `agent.toml`, and the configuration that this yields.

config       The configuration that is in effect, as the agent's database stores it.
directory    Read the files in the agent's directory, and write `agent.toml`.
keys         The keys of that file, in the form that `declaration` defines.
engine_keys  The keys that choose an engine and open its sandbox; `engine_options` checks engines.
paths        The checks of the directory, and of the other paths that the file names.
document     Apply options to the file, and turn it into a configuration.
description  Describe what a configuration grants.
"""
