"""Define an agent: its `agent.toml`, and the configuration that this yields.

config          The configuration that is in effect, as the agent's database stores it.
directory       Read the files in the agent's directory, and write `agent.toml`.
engine_logins   The logins of its engines that it keeps as secrets.
models          The keys of that file, with their bounds and their help.
machine_checks  Check its values against this machine; `paths` and `engine_options` help.
values          Convert options and a stored configuration to the file's values.
document        Apply options to the file, and turn it into a configuration.
description     Describe what a configuration grants.
"""
