"""`peer backup` and `peer restore`: a whole machine in one encrypted file.

envelope      The file's format and its encryption.
manifest      The paths and secrets that a restore needs besides the files.
trees         Directories as the entries of a tar archive, without following any link.
writing       The contents of a backup, taken while agents run.
restoring     Putting them in place, with every peer paused.
confirmation  The facts that the owner must see, and the end of that pause.
"""
