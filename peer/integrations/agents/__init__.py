"""What plugs the programs of agents in: what is written into their files, and what hooks answer.

`agents` is a table of data, one row a program; `files` changes a text and keeps everything else in
it. `before_tool` runs before each call of a tool, thousands of times a day; `hooks` the rest.
"""
