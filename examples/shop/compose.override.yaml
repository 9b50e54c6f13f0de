# `swarmctl deploy` and `docker compose` add this file to compose.yaml. `docker stack deploy` does not.
services:
  web:
    # labels: [skep.domain=shop.example.com]
    depends_on:
      app: {condition: service_healthy}

  app:
    image: !reset null
    configs: !reset []
    build:
      context: .
      args:
        REGISTRY: ${REGISTRY:-}
    depends_on:
      db: {condition: service_healthy}

  db:
    healthcheck:
      test: [CMD, pg_isready, --host, 127.0.0.1]
      interval: 2s
      start_period: 30s
    deploy: !reset {}

  cache:
    deploy: !reset {}

secrets:
  db_password: !override
    file: db_password.txt
