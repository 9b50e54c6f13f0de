# A small shop. README.md has the commands that deploy it.
# REGISTRY is an optional prefix for all images, such as "registry.example.com/".
version: "3.8"

services:
  web:
    image: ${REGISTRY:-}nginx:1.28-alpine
    ports:
      - "8080:80"
    networks: [front]
    configs:
      - source: nginx
        target: /etc/nginx/nginx.conf
    healthcheck:
      test: [CMD, wget, -qO-, "http://127.0.0.1/health"]
      interval: 2s
      start_period: 30s
    deploy:
      replicas: 2
      update_config:
        order: start-first

  app:
    image: ${REGISTRY:-}python:3-alpine
    command: [python3, /app.py]
    user: nobody
    networks: [front, back]
    configs:
      - source: app
        target: /app.py
    secrets: [db_password]
    healthcheck:
      test: [CMD, wget, -qO-, "http://127.0.0.1:8000/health"]
      interval: 2s
      start_period: 30s
    deploy:
      replicas: 2
      update_config:
        order: start-first

  db:
    image: ${REGISTRY:-}postgres:17-alpine
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    networks: [back]
    secrets: [db_password]
    volumes:
      - orders:/var/lib/postgresql/data
    deploy:
      placement:
        # The database stays with its volume by itself. This only chooses the nodes that may have it.
        constraints: [node.labels.shop == data]

  cache:
    image: ${REGISTRY:-}redis:7-alpine
    networks: [back]
    deploy:
      placement:
        # All other nodes can then be drained without a failed request.
        constraints: [node.labels.shop == data]

networks:
  front:
  back:
    internal: true

volumes:
  orders:

configs:
  nginx:
    file: nginx.conf
  app:
    file: app.py

secrets:
  db_password:
    name: shop_db_password
    external: true
