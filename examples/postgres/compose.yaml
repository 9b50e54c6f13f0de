# PostgreSQL with high availability and backups, for `include:`. README.md has the set-up.

x-common: &common
  build: .
  init: true
  networks: [postgres-private]
  # The generated configuration contains passwords, so it stays in memory.
  tmpfs: ["/tmp:mode=1777"]

x-settings: &settings
  STACK: ${COMPOSE_PROJECT_NAME}
  POSTGRES_USER: ${POSTGRES_USER:-app}
  POSTGRES_DB: ${POSTGRES_DB:-app}
  POSTGRES_S3_URL: ${POSTGRES_S3_URL:?set it to https://HOST/BUCKET/DIRECTORY, where the backups go}
  POSTGRES_S3_REGION: ${POSTGRES_S3_REGION:-us-east-1}
  POSTGRES_S3_KEY_ID: ${POSTGRES_S3_KEY_ID:?set it to the ID of the access key for the bucket}
  POSTGRES_S3_CA: ${POSTGRES_S3_CA:-}

x-job: &job
  mode: replicated-job
  restart_policy: {condition: none}

# A task creates this file when it has joined, and nothing removes it. A restart would repair no later fault.
x-joined: &joined
  test: [CMD, test, -e, /tmp/joined]
  interval: 30s
  start_interval: 1s
  start_period: 1h

services:
  postgres-primary:
    <<: *common
    command: [recipe, proxy]
    networks: [default, postgres-private]
    healthcheck: *joined
    depends_on:
      postgres-member: {condition: service_healthy}
    deploy:
      mode: global

  postgres-member:
    <<: *common
    command: [recipe, member]
    hostname: postgres-member-{{.Task.Slot}}
    environment:
      <<: *settings
      POSTGRES_SETTINGS: ${POSTGRES_SETTINGS:-}
      POSTGRES_FULL_BACKUP_DAYS: ${POSTGRES_FULL_BACKUP_DAYS:-7}
      POSTGRES_RETENTION_DAYS: ${POSTGRES_RETENTION_DAYS:-14}
    secrets: [postgres-app-password, postgres-admin-password, postgres-s3-secret, postgres-backup-password]
    volumes: ["postgres-member:/var/lib/postgresql"]
    shm_size: 512m
    healthcheck: *joined
    pre_stop:
      - command: [recipe, hand-over]
    stop_grace_period: 1m
    depends_on:
      postgres-etcd: {condition: service_healthy}
    deploy:
      replicas: 3
      placement: {max_replicas_per_node: 1}
      labels:
        skep.quorum: postgres
        skep.backup.exclude: /var/lib/postgresql
        skep.backup.repository: "true"

  postgres-etcd:
    <<: *common
    command: [recipe, etcd]
    hostname: postgres-etcd-{{.Task.Slot}}
    volumes: ["postgres-etcd:/var/lib/etcd"]
    healthcheck: *joined
    deploy:
      replicas: 3
      placement: {max_replicas_per_node: 1}
      labels:
        skep.quorum: postgres-etcd
        skep.backup.exclude: /var/lib/etcd

  postgres-backup:
    <<: *common
    command: [recipe, request-backup]
    secrets: [postgres-admin-password]
    deploy:
      <<: *job
      labels:
        skep.schedule: ${POSTGRES_BACKUP_SCHEDULE:-43 2 * * *}

  postgres-check:
    <<: *common
    command: [recipe, check]
    environment:
      <<: *settings
      POSTGRES_BACKUP_OVERDUE_HOURS: ${POSTGRES_BACKUP_OVERDUE_HOURS:-26}
    secrets: [postgres-admin-password, postgres-s3-secret, postgres-backup-password]
    depends_on: [postgres-primary]
    deploy:
      <<: *job
      labels:
        skep.schedule: ${POSTGRES_CHECK_SCHEDULE:-@every 5m}

networks:
  # The application is not in this network, so it reaches neither etcd nor Patroni.
  postgres-private:

volumes:
  postgres-member:
    name: ${COMPOSE_PROJECT_NAME}_postgres-member-{{.Task.Slot}}
  postgres-etcd:
    name: ${COMPOSE_PROJECT_NAME}_postgres-etcd-{{.Task.Slot}}

secrets:
  postgres-app-password: {environment: POSTGRES_PASSWORD}
  postgres-admin-password: {environment: POSTGRES_ADMIN_PASSWORD}
  postgres-s3-secret: {environment: POSTGRES_S3_SECRET}
  postgres-backup-password: {environment: POSTGRES_BACKUP_PASSWORD}
