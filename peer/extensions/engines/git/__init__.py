"""Run git on untrusted repositories, without running any program that they name."""
