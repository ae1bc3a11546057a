"""Route questions to the clusters that can answer them, and bring the answers back.

- `sketches` publishes a sketch of the insights beyond each of a bridge's links.
- `branches` reads the sketches of a cluster's bridges, and decides where a question goes.
- `answers` finds the stored insights that travel back along a question's route.
"""
