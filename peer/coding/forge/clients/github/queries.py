"""GraphQL queries for the facts that GitHub's REST API lacks or spreads over many requests.

Each query gives its result the alias `subject`, and has at most one connection to page through.
"""

# REST cannot limit an issue's events to those of labels.
LABEL_EVENTS = """
query LabelEvents($owner: String!, $name: String!, $number: Int!, $cursor: String) {
  repository(owner: $owner, name: $name) {
    subject: issue(number: $number) {
      timelineItems(first: 100, after: $cursor, itemTypes: [LABELED_EVENT]) {
        pageInfo { hasNextPage endCursor }
        nodes {
          ... on LabeledEvent { id createdAt label { name } actor { __typename login } }
        }
      }
    }
  }
}
"""

# REST does not count reviews, so it would hide one from the same second as the previous change.
PULL_REQUEST = """
query PullRequest($owner: String!, $name: String!, $number: Int!) {
  repository(owner: $owner, name: $name) {
    subject: pullRequest(number: $number) {
      number url state updatedAt baseRefName baseRefOid headRefName headRefOid
      author { __typename login }
      baseRef { target { oid } }
      comments { totalCount }
      reviews(states: [COMMENTED, APPROVED, CHANGES_REQUESTED, DISMISSED]) { totalCount }
    }
  }
}
"""

# REST does not report whether a thread is resolved.
REVIEW_THREADS = """
query ReviewThreads($owner: String!, $name: String!, $number: Int!, $cursor: String) {
  repository(owner: $owner, name: $name) {
    subject: pullRequest(number: $number) {
      reviewThreads(first: 100, after: $cursor) {
        pageInfo { hasNextPage endCursor }
        nodes { isResolved comments(first: 1) { nodes { fullDatabaseId } } }
      }
    }
  }
}
"""

# REST needs one request for statuses, one for check runs, and one for the steps of each job.
CHECKS = """
query Checks($owner: String!, $name: String!, $commit: GitObjectID!, $cursor: String) {
  repository(owner: $owner, name: $name) {
    subject: object(oid: $commit) {
      ... on Commit {
        statusCheckRollup {
          contexts(first: 100, after: $cursor) {
            pageInfo { hasNextPage endCursor }
            nodes {
              __typename
              ... on StatusContext { id createdAt context state description targetUrl }
              ... on CheckRun {
                databaseId name status conclusion title summary url
                steps(first: 1) { totalCount }
                checkSuite { workflowRun { event workflow { name } } }
              }
            }
          }
        }
      }
    }
  }
}
"""
