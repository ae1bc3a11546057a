#!/usr/bin/env bash
# Usage: isolate.sh AGENTS_PREFIX COMMAND...
# Run a command as root with private accounts, homes, crontabs and processes, which vanish with it.
# AGENTS_PREFIX is the npm prefix in which the agent programs are installed.
set -euo pipefail

((EUID == 0)) || { echo "this test creates users; run it as root" >&2; exit 1; }
if (($$ != 1)); then
  SCRATCH=$(mktemp -d /var/tmp/peer-acceptance-XXXXXX)
  trap 'rm -rf "$SCRATCH"' EXIT
  SCRATCH=$SCRATCH unshare --mount --pid --fork --mount-proc --kill-child bash "$0" "$@"
  exit
fi

chmod 755 "$SCRATCH"
mkdir "$SCRATCH"/{etc,work,agents}
mount -t overlay overlay -o "lowerdir=/etc,upperdir=$SCRATCH/etc,workdir=$SCRATCH/work" /etc
cat /etc/resolv.conf >"$SCRATCH/resolv.conf"  # It may be a link into /run.
cp --remove-destination "$SCRATCH/resolv.conf" /etc/resolv.conf
mount -t tmpfs -o mode=755 tmpfs /run
mount -t tmpfs -o "mode=1730,gid=$(stat -c %g /var/spool/cron/crontabs)" tmpfs /var/spool/cron/crontabs
mount --bind -o ro "$1" "$SCRATCH/agents"
rm -f /etc/crontab /etc/cron.d/*  # The second cron must not repeat the host's jobs.
shift
ACCEPTANCE_DIRECTORY=$SCRATCH "$@"
