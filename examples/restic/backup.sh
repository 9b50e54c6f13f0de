#!/bin/sh
# Stores the cluster's state and the named volumes in a restic repository. README.md has the set-up.
set -eu
key=${CLUSTER_KEY_FILE:?name the file for the key of the backups of the cluster}

# A file keeps the pause short, however slow the repository is. And a failed export does not become the latest snapshot.
directory=$(mktemp -d "${TMPDIR:-/var/tmp}/skep-backup.XXXXXX")
trap 'rm -rf "$directory"' EXIT
trap 'exit 1' HUP INT TERM

store() {
    restic backup --quiet --host skep --stdin --stdin-filename "$1" <"$directory/file"
    rm "$directory/file"
}

swarmctl cluster backup --key-file "$key" "$directory/file"
store cluster.backup
for volume; do
    swarmctl volume export "$volume" "$directory/file"
    store "$volume.tar"
done
restic forget --quiet --host skep --keep-last 3 --keep-daily 7 --keep-weekly 8 --prune
