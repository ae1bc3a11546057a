"""Read public web pages for an agent that has `web = true`.

addresses  Decide whether an address is public.
fetch      Download a page, within limits, from an address that was checked.
convert    Turn its bytes into text, in a process that can be ended.
"""
