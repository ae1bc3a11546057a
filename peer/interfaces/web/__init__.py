"""`peer web`: the local dashboard on which a user monitors and controls agents."""
