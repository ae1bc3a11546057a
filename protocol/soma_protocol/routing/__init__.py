"""Rules for routing questions: sketches of knowledge, and the choice among branches."""
