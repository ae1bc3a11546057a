"""The optional features, one package each. See `peer.home.manifest`."""
