"""One description of a peer's team, for briefings, the tool `team`, commands and the dashboard.

    models    The rows.
    store     The queries of alerts and mail.
    presence  Whether a member is alive, and whether an agent can take a turn.
    records   Read the requests and the mail of the user's other agents, as far as the reader may.
    team      Combine those for one reader.
    topics    Count a member's insights, answers and ratings by topic.
    overlap   Find the open requests that resemble the reader's own.
    goals     Find the goals on which no teammate works.
    query     Describe each member.
    formatting  Write those descriptions for a model.
    routing   Choose the member that gets a question to all or to a squad.
    asking    Publish a question to all.

Everything comes from heartbeats, received items and local databases, so no teammate does any work
for it, and the shared folder is not read.
"""
