# What a preview changes in the shop. Only one stack can publish a port or have a domain.
services:
  web:
    ports: !reset []
    labels:
      - skep.domain=${COMPOSE_PROJECT_NAME}.${PREVIEW_DOMAIN:-example.com}
      - skep.domain.port=80
    deploy:
      replicas: 1
  app:
    deploy:
      replicas: 1
