"""The tick: one round of receiving, processing and sending.

phases                         The order of a tick; `jobs` adds the steps of extensions.
receiving                      Reading heartbeats and pages, also between two ticks.
process                        Running the handlers in `routing`, in the order of `fair_queue`.
effects                        Applying the handlers' results.
questions, question_schedule   Following up on questions, and deciding when.
retention                      Deleting old records.
channels, engines              Starting the chat's process and the ping; cleaning up after engines.
runner, recorder               A tick that starts the due processes, and the record of its outcome.
failures                       Noticing that ticks fail or hang, so that the user is told.
prefetch, tidying              On a network drive, a tick's overlapping reads and last writes.
hosts, agents, hosted_bridges  The ticks of a peer together with those that it hosts.
scheduled, request, joins      Ticks for the job, for a waiting command and during a join.
"""
