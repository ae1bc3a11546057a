"""Tell the user what needs them, and take their replies, through `peer.channels`.

__main__            The chat's process. It stays while the service runs, and otherwise scans once.
sync                The scan, and the test notification.
news                The list of notifications, and the machine that sends each.
mail                Those about messages.
resumptions         Those about agents that work again, and about a halt.
reading             Handle each event of a chat once, and send the replies.
lease               Pass the reading between a bot's machine and a standby.
drafts              The user's messages on their way to agents.
buttons             The effect of a press.
approvals           Show approvals, and decide one or several.
corrections         Ask for the new text of a field.
rules               Ask for the terms of a new rule, and list and revoke rules.
people              The commands of an invited person.
invitations         Invite and remove such a person.
commands            The chat's commands.
operation_commands  Those that are derived from operations.
pairing             Connect a bot to its owner, for `peer channel add`.
"""
