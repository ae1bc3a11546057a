"""Import Markdown files as insights, and export insights as Markdown.

`files` finds and reads the files, `sections` splits them, and `claude_memory` finds the repository
of Claude Code's memory files. `importing` publishes the changes, and `following` repeats that in
every tick. `exporting` writes files that are never imported into the same network again.
"""
