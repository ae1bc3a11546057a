"""Questions: matching them with stored insights, and following their research.

- `asking` stores a question's later findings. `peer.agents.teammates` publishes and routes it.
- `lookup` finds the insights that match a question.
- `history` derives a question's state from the stored items.
- `linked` and `findings` read the results of a question that has left its cluster.
- `track_record` ranks peers by their results in similar work.

`peer.agents.turns` runs the agent, and `peer.service.tick.questions` follows up in every
tick.
"""
