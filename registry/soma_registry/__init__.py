"""Access to the shared folder: its interface, its backends and its file layout.

`interface` defines `Share`. `folder`, `drive`, `git`, `nats` and `memory` implement it, and the
suite in `tests/contract` tests all of them. The other modules locate, read and write the protocol's
files within size limits. This package does not verify signatures, and it never imports `peer`.
"""
