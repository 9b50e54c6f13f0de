#!/bin/sh
# Stores the cluster in a restic repository, and removes old snapshots. The job of compose.yaml runs this.
set -eu
# shellcheck disable=SC1091
. /run/secrets/settings
swarmctl=$(PATH=/host/local/bin:/host/bin command -v swarmctl)

restic cat config >/dev/null 2>&1 || restic init
# This removes only the locks of runs that have died.
restic unlock --quiet
"$swarmctl" --socket /run/swarmd.sock cluster export --every 24h --pause 10s -- \
    restic backup --quiet --host skep --stdin --stdin-filename cluster.tar
# A restored cluster writes here too, and its snapshots must not push out those of the same days.
restic forget --quiet --host skep --keep-within 14d --keep-last 3 --keep-daily 7 --keep-weekly 8 --prune
