#!/bin/sh
# Stores the cluster in a restic repository, checks that, and removes old snapshots. The job of compose.yaml runs this.
set -eu
# shellcheck disable=SC1091
. /run/secrets/settings
swarmctl=$(PATH=/host/local/bin:/host/bin command -v swarmctl)

if [ -n "${SSH_KEY:-}" ]; then
    mkdir -p /etc/ssh
    (umask 077 && printf '%s\n' "$SSH_KEY" >/etc/ssh/backup_key)
    printf '%s\n' "${SSH_KNOWN_HOSTS:?add the key of the server to restic.env}" >/etc/ssh/ssh_known_hosts
    printf '%s\n' 'IdentityFile /etc/ssh/backup_key' 'BatchMode yes' 'ServerAliveInterval 60' >/etc/ssh/ssh_config
fi

restic cat config >/dev/null 2>&1 || restic init
# This removes only the locks of runs that have died.
restic unlock --quiet
"$swarmctl" --socket /run/swarmd.sock cluster export --every 24h --pause 10s -- \
    restic backup --quiet --host skep --stdin --stdin-filename cluster.tar
# Each night reads another thirtieth of the data. Nothing is removed from a damaged repository.
restic check --quiet --read-data-subset "$(($(date +%s) / 86400 % 30 + 1))/30"
# A restored cluster writes here too, and its snapshots must not push out those of the same days.
restic forget --quiet --host skep --keep-within 14d --keep-last 3 --keep-daily 7 --keep-weekly 8 --prune
