services:
  base:
    command: [three]
    environment: {B: , C: 3}
    ports: ["81:80", "80:80"]
    volumes: [./new:/config:ro]
    secrets: [{source: one, target: two, mode: 0400}]
    healthcheck: {test: b}
    cap_add: [A, B]
    dns: [2.2.2.2]
    logging: {driver: local}
    user: !reset null
    deploy: {placement: {constraints: [c == d]}, labels: {c: d}}
  child:
    volumes: !override [/only]
    ports: !reset []
  other:
    depends_on: {base: {condition: service_healthy}}
    networks: {front: {aliases: [x]}, default: }
    build: {target: final}
  gone: !reset null
