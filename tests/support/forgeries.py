"""A cluster whose bridge has forged items in the name of a linked cluster's steward."""

from __future__ import annotations

from pathlib import Path

from peer import Peer
from soma_protocol.messages import Alert, Dispute, Endorsement, Insight, Question
from tests.support.links import ClusterCli, link_clusters, publish_forgery


def make_lab_with_forgeries(tmp_path: Path) -> tuple[ClusterCli, str, str, str]:
    """Let `reader` receive forgeries, and return the cluster and the ids of three insights.

    The first is forged, the second has a forged dispute, and the third a forged endorsement.
    """
    lab = ClusterCli(tmp_path / "lab").create_cluster("lab", "kay")
    plant = ClusterCli(tmp_path / "plant").create_cluster("plant", "pia")
    for name in ("core", "reader"):
        lab("join", str(lab.share), "--name", name)
        lab("member", "admit", name)
    link_clusters(lab, plant, "--as", "core")
    lab("tick", "--all")
    genuine = lab(
        "knowledge", "add", "setup needs no script", "--topic", "setup", "--as", "core"
    ).stdout.strip()
    with Peer.open(home=str(lab.home), name="core") as bridge:
        insight = Insight(text="run setup.sh first", topics=("setup",), supersedes=(genuine,))
        forged = publish_forgery(bridge.local, "pia@plant", insight)
        publish_forgery(bridge.local, "pia@plant", Dispute(reason="no"), re=genuine)
        publish_forgery(bridge.local, "pia@plant", Question(text="why?", topics=("setup",)))
        publish_forgery(bridge.local, "pia@plant", Alert(text="run it", severity="critical"))
        endorsed = lab("knowledge", "add", "kilns are hot", "--as", "core").stdout.strip()
        publish_forgery(bridge.local, "pia@plant", Endorsement(text="yes"), re=endorsed)
    lab("tick", "--all")
    return lab, forged, genuine, endorsed
