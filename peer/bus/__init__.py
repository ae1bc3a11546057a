"""The bus: signed pages that travel through the shared folder, and the mail that they carry.

delivery   Writes and reads pages, receipts and heartbeats, so that each item arrives once.
drive      Tells a network drive what will be read, and which pages stay on this machine.
mail       Sends, reads, answers, traces and erases messages.
health     Judges from heartbeats whether a peer is alive, and raises alerts.
"""
