#!/bin/sh
# One pool worker for each job of an array; see docs/guides/tasks.md.
#
#     sbatch --array=1-20 docs/deploy/slurm.sh TOKEN_FILE [OPTIONS OF peer run]
#
#SBATCH --job-name=peer-worker
#SBATCH --cpus-per-task=2
#SBATCH --mem=8G
#SBATCH --time=8:00:00
# The worker hands its tasks back two minutes before the time limit.
#SBATCH --signal=B:TERM@120
set -eu
token_file=${1:?usage: sbatch slurm.sh TOKEN_FILE}
shift

# The worker's database needs a local disk, and the submitter's TMPDIR may be a shared one.
export TMPDIR="${SLURM_TMPDIR:-/tmp}"
# Without `exec`, the shell would get the signal instead of the worker.
exec peer run --token-file "$token_file" --exit-when-idle 10m "$@"
