# `swarmctl deploy` and `docker compose` add this file to compose.yaml. `docker stack deploy` does not.
services:
  web:
    depends_on:
      app: {condition: service_healthy}

  app:
    image: !reset null
    configs: !reset []
    build:
      context: .
      args:
        REGISTRY: ${REGISTRY:-}

  db:
    deploy: !reset {}

  cache:
    deploy: !reset {}

secrets:
  db_password: !override
    file: db_password.txt
