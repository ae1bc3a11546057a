"""The instructions, skills and notes in an agent's directory.

reader     Read them for an engine's prompt, and say what is left out.
omissions  The files, skills and scheduled jobs that an agent's turns do not use.
edits      Check a change to the instructions, and write it as a diff.
store      The states of the changes that an agent has proposed.

*Instructions* and skills have the owner's authority, so a sandboxed engine cannot write them.
*Notes* are the agent's to write, so a model gets them only as data. No file is both.
`peer.agents.definition.directory` has their names.
"""
