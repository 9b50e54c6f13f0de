# A stack that uses common Compose features. The tests deploy it with the stock client.
x-environment: &environment
  REGION: eu
  LEVEL: info

x-service: &service
  image: busybox:1
  command: ["sleep", "1000"]
  stop_grace_period: 1s

services:
  web:
    <<: *service
    environment:
      <<: *environment
      DATABASE: db
    ports: ["8080:80"]
    networks:
      front:
      back: {aliases: [site]}
    configs: [{source: settings, target: /etc/settings, mode: 0440}]
    healthcheck: {test: ["CMD", "true"], interval: 5s, timeout: 2s, retries: 3, start_period: 1s}
    deploy:
      replicas: 2
      labels: {traefik.enable: "true", traefik.http.routers.web.rule: Host(`shop.example`)}
      update_config: {parallelism: 1, order: start-first, failure_action: rollback, monitor: 1s, delay: 1s}
      rollback_config: {parallelism: 0, order: stop-first}
      restart_policy: {condition: on-failure, delay: 1s, max_attempts: 3, window: 30s}
      resources:
        limits: {cpus: "0.5", memory: 64M, pids: 50}
        reservations: {cpus: "0.01", memory: 8M}
      placement: {preferences: [{spread: node.labels.zone}], max_replicas_per_node: 5}

  db:
    <<: *service
    environment: ["PASSWORD_FILE=/run/secrets/password"]
    secrets: [password]
    volumes: ["data:/var/lib/data", {type: tmpfs, target: /scratch}]
    networks: [back]
    logging: {driver: json-file, options: {max-size: 1m}}
    deploy:
      endpoint_mode: dnsrr
      placement: {constraints: [node.role == worker]}

  agent:
    <<: *service
    networks: [back]
    volumes: ["/etc:/host/etc:ro"]
    deploy: {mode: global}

networks:
  front:
    driver_opts: {encrypted: ""}
  back:
    internal: true
    labels: {tier: back}
    ipam: {config: [{subnet: 10.78.0.0/24}]}

volumes:
  data:
    labels: {backup: daily}

secrets:
  password: {file: ./data}

configs:
  settings: {file: ./data, labels: {kind: settings}}
