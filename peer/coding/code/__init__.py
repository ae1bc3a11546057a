"""Tasks that change a repository: checkouts, checks, the merge queue, the gate and the merge.

The coordinator stacks the ready results in its `queue` and checks them, and `verification`
determines their evidence. Each result then lands or goes back to its agent. The submitter verifies
the commits, and `merging.merge` replays them onto the user's branch. All code leaves through
`merging.gate`.
"""
