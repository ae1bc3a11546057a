"""Worker pools: short-lived workers that join with one reusable token and have no cluster key.

The coordinator signs a lease for each worker (`pool_leases`), so workers come and go without the
steward's key. Only a few kinds of item are accepted from them. The coordinator therefore sends them
the insights for their tasks, and publishes their lessons and spending.
"""
