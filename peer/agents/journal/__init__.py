"""Record the actions of a turn, so that its repeat replays them instead of acting again.

store         The entries.
replay        The rules for recording and replaying any action.
mail          Those rules applied to the items that a turn sends.
descriptions  The entries as text, for briefings and the log.
"""
