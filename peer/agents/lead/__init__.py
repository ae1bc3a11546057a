"""The agent that its owner has named to plan goals and to hear of trouble. It has no more rights.

choice  Find it, or the agent that gets a goal in its place.
review  The goals that its heartbeat reviews.
"""
