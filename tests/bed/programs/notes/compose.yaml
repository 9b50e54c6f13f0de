x-app: &app
  build:
    context: .
    args:
      - REGISTRY
  secrets:
    - db_password
  restart: unless-stopped
  depends_on:
    migrate:
      condition: service_completed_successfully
    redis:
      condition: service_started

services:
  web:
    <<: *app
    ports:
      - "8000:8000"
    healthcheck:
      test: wget -q -O /dev/null http://127.0.0.1:8000/health
      interval: 2s
      start_period: 15s

  worker:
    <<: *app
    command: celery --app notes.tasks worker --concurrency 1

  migrate:
    <<: *app
    command: python3 -m django migrate
    restart: "no"
    depends_on:
      db:
        condition: service_healthy

  db:
    image: ${REGISTRY}postgres:15
    restart: unless-stopped
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    secrets:
      - db_password
    volumes:
      - ./data:/var/lib/postgresql/data
    healthcheck:
      test: pg_isready --username postgres
      interval: 2s
      start_period: 30s

  redis:
    image: ${REGISTRY}redis:7-alpine
    restart: unless-stopped

secrets:
  db_password:
    file: db_password.txt
