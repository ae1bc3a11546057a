"""Mentoring, voting, and the summaries of regions."""

from peer.home.manifest import Manifest


class Extension(Manifest):
    """The manifest of this extension."""

    tables = "schema.sql"
    item_kinds = {"proposal": "wire.voting:Proposal", "vote": "wire.voting:Vote"}
    hooks = {
        "TurnHooks": "turn_hooks:CollectiveTurnHooks",
        "KnowledgeHooks": "knowledge_hooks:CollectiveKnowledgeHooks",
        "GossipHooks": "gossip_hooks:CollectiveGossipHooks",
        "ViewHooks": "view_hooks:VoteViewHooks",
    }
    commands = {
        "charter vote": "vote_group:command",
    }
    command_traits = {
        "peer": ("charter vote",),
    }
    jobs = {"processed": "jobs:PROCESSED", "sending": "jobs:SENDING", "retention": "jobs:RETENTION"}
    item_refusals = {
        "send proposal": "cannot be sent directly; use `propose` or `vote`",
        "send vote": "cannot be sent directly; use `propose` or `vote`",
        "erase vote": "is a vote and cannot be erased, because other peers have counted it",
    }
    approval_kinds = {"proposal": "voting.vetoes:ProposalVetoes"}
    item_receivers = dict.fromkeys(item_kinds, "voting.store:store_vote")
    heartbeat_sections = {"summaries": "heartbeat:SummariesSection"}
    item_traits = {"lasting": ("proposal", "vote"), "unscreened": ("vote",), "immediate": ("vote",)}
    pages = {"collective": "web.pages:PAGES"}
    action_traits = {"needs_user": ("vote",)}
