"""Wait for a person: the one mechanism behind every approval.

An approval has a subject, the digest of what was shown, who may decide, and the decision. `store`
keeps these in one table, `kinds` is the extension point, and `decisions` lists and decides them.

- A decision applies only to its digest, so changed content needs a new one.
- An agent never decides, and what it reads does not count as shown.
- An approval is withdrawn when its subject no longer waits.
- `peer.bus.mail.approvals` shows the approvals of shared kinds on the user's other machines.
- The user's decision is a row in the home. A steward's decision is a signed document: `signed` asks
  for it and applies it, `mailbox` describes the approval, and `peer.membership.stewards.decisions`
  signs.
"""
