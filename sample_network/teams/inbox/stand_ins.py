"""A scripted assistant, for trials. The real team does not use it."""


def assistant(turn):
    """Deal with the mails of the scenario, in place of the model."""
    message = next((each for each in turn.messages if each.mail), None)
    if message is None or "newsletter" in message.text:
        return "NO_REPLY"
    if "Please confirm" in message.text:
        turn.call("mail", "reply", data={"id": message.mail.id, "text": "Your mail has arrived."})
        return "NO_REPLY"
    return f"{message.mail.sender} wrote about '{message.mail.subject}'. Only you can answer that."
