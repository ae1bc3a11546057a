"""Import Markdown files as insights, and export insights as Markdown.

`files` finds and reads the files. `collection` adds their `references`, `rule_scope` derives their
globs, and `sections` splits them. `importing` publishes the changes. `exporting` writes files that
are never imported again.
"""
