"""Issues and pull requests on GitHub, Gitea and Forgejo.

Only a task's submitter contacts the forge, and it does so from a worker process. Ticks and views
read stored state, so a slow forge cannot delay them.

1. `polling.intake` submits one task for each label that a trusted account adds. The task's origin
   names the forge, which restricts it on every peer.
2. The task runs in a merge queue of its own, which starts at the remote's base branch.
3. `pull_requests.publish` takes the result through the gate, pushes it and opens the pull request.
4. `polling.feedback` collects failed CI and comments, with which the task returns to step 2.
"""
