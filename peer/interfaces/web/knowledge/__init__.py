"""The dashboard's pages for knowledge: the lists of insights, their graph, and a single one."""
