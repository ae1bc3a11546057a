"""Reply to each new mail of a turn, as a model would. It imports none of our code."""

import json
import os
import subprocess
from pathlib import Path

if __name__ == "__main__":
    for message in json.loads(Path(os.environ["PEER_TURN"]).read_bytes())["messages"]:
        if mail := message.get("mail"):
            data = json.dumps({"id": mail["id"], "text": "It has arrived."})
            subprocess.run(["peer", "call", "mail", "reply", "--data", data], check=False)
