version: "3.8"
x-logging: &logging
  logging: {driver: json-file, options: {max-size: 1m}}
x-restart: &restart
  restart: always
  user: first
services:
  base:
    <<: [*restart, *logging, {user: second}]
    image: base
    command: one two
    environment: [A=1, B=1]
    ports: ["80:80"]
    volumes: [data:/data, ./old:/config]
    secrets: [one, {source: one, target: two}]
    healthcheck: {test: [CMD, a], interval: 1s}
    cap_add: [A]
    dns: 1.1.1.1
    deploy: {placement: {constraints: [a == b]}, labels: [a=b]}
  child:
    extends: base
    environment: {B: 2}
    logging: {options: {max-file: 2}}
  other:
    extends: {file: lib/common.yaml, service: web}
    depends_on: [base]
    links: ["child:alias"]
    ports: !override ["90:90"]
    networks: [front]
  gone:
    image: gone
networks: {front: }
volumes: {data: }
secrets: {one: {file: one.txt}}
---
services:
  base:
    labels: {second: document}
