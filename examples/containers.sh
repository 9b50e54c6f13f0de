#!/bin/sh
# Runs containers that read a secret. The optional argument is an image with a shell. The default is busybox.
#
# This needs a node with a Docker engine. The nodes of `swarmd dev` have none. To add the engine of this machine to that
# cluster, start one more node, with the address and the worker token that `swarmd dev` has printed:
#
#   swarmd --executor docker --state-dir /tmp/docker-node --join-addr ADDRESS --join-token TOKEN
set -eu
image=${1:-busybox:1.37}

# The managers store the secret encrypted. Only nodes that run a task with this secret receive it.
printf 'correct horse battery staple' | swarmctl secret create example-password -

# Inside the container, the secret is a file in memory. `sleep` ignores the stop signal, so a long grace period is
# useless.
swarmctl service create --name example-vault --replicas 2 --stop-grace-period 1s \
    --secret source=example-password,target=password,mode=0400 \
    "$image" -- sh -c 'echo "the password has $(wc -c < /run/secrets/password) characters"; exec sleep 1000'

swarmctl service ps example-vault
swarmctl service logs example-vault

# A secret cannot be removed while a service uses it.
swarmctl service rm example-vault
swarmctl secret rm example-password
