"""Take a project's setup and check from its CI.

`jobs` reads the workflows, with the help of `expressions`. `commands` tells what each shell command
does, and `plan` selects those that can run here. `comparison` lists the steps that a check lacks.
"""
