"""The operations, and the interfaces through which people and agents use them.

operation, parameters  The declaration of an operation, from which its interfaces are derived.
operations             The operations of the core; `reading` and `sending` serve those of mail.
locator, handle        Selecting a peer of the home, and opening it.
conversation           An owner's messages to an agent, and its pause and cancel, from any machine.
api                    The Python API.
cli                    The command line.
terminal               The view of `peer chat`.
mcp                    The server that gives agents their tools.
prepared               The process from which the service forks turns, with their tools loaded.
web                    The dashboard.
chat                   Notifications and the conversation on a phone.
gateway                The place at which the coding tools add tasks to a gateway.
installation           `peer setup` and `peer uninstall`.
demo                   `peer demo`.
views, formatting      The summaries that several interfaces show, and their text.
"""
