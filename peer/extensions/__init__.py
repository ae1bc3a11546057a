"""The optional features, one package each. See `peer.kernel.manifest`."""
