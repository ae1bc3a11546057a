"""Questions: matching them with stored insights, and routing them to one agent at a time.

- `asking` publishes a question, after looking for matches in the asker's own home.
- `lookup` finds the insights that match a question.
- `history` derives a question's state from the stored items.
- `routing` chooses the peer whose agent should research a question.
- `linked` and `findings` read the results of a question that has left its cluster.
- `track_record` ranks peers by their results in similar work.

`peer.agents.turns` runs the agent, and `peer.service.tick.questions` follows up in every
tick.
"""
