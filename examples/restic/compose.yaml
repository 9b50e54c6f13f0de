# Stores the whole cluster in a restic repository each night. README.md has the set-up.
name: backup

services:
  restic:
    build: .
    command: [sh, /backup.sh]
    configs:
      - source: script
        target: /backup.sh
    secrets: [settings]
    volumes:
      - /run/swarmd.sock:/run/swarmd.sock
      # The job uses the swarmctl of its node, so both have the same version.
      - /usr:/host:ro
    deploy:
      mode: replicated-job
      labels:
        skep.schedule: "17 3 * * *"
      placement:
        constraints: [node.role == manager]
      restart_policy:
        condition: on-failure
        delay: 5m
        max_attempts: 2

configs:
  script:
    file: backup.sh

secrets:
  settings:
    file: restic.env
