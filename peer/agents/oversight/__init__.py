"""The messages that a machine sends to the lead.

goals     Turn a new goal into a request.
troubles  List the deaths, stops, failures and stalls in the team.
notes     Tell the lead of the new ones.
"""
