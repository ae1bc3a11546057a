"""The names of the files that engines and their sandbox use for a run."""

GIT_PIN_FILE = "peer-checkout"  # In a checkout's `.git`. Sandboxes keep it in its place.
TRANSCRIPT = "transcript.jsonl"  # In a run's directory: the steps of its agent.
CONVERSATIONS = "conversations"  # In an agent's part of the home: the sessions of its turns.
AGENT_LOGIN = "login"  # In a run's directory: an unconfined agent's login, during an attempt.
