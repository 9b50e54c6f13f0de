#!/bin/sh
# A service of processes. Skep keeps three copies of a small program running, without containers.
# README.md in this directory says how to start a cluster for it.
set -eu

# Each copy is a task. `{{.Task.Slot}}` is its number in the service: 1, 2 or 3.
swarmctl service create --name example-clock --replicas 3 \
    --env 'NAME=clock {{.Task.Slot}}' \
    -- sh -c 'while :; do echo "$NAME: $(date +%T)"; sleep 1; done'

# Show the nodes on which the tasks run, and the output of the tasks.
swarmctl service ps example-clock
swarmctl service logs example-clock

# Scale up to five copies, and back to three.
swarmctl service update --replicas 5 example-clock
swarmctl service rollback example-clock

swarmctl service rm example-clock
