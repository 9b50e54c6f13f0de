# Most keys, in their short and long forms.
x-top: {a: 1, b: $HOME}
services:
  a:
    x-s: 010
    image: i
    annotations: [a=b, c]
    attach: false
    build: {context: ., args: [A, B=1], ssh: [default], labels: {a: 1}, additional_contexts: {x: ./y}, shm_size: 1m, extra_hosts: ["a:1.1.1.1"], secrets: [s], no_cache: false, provenance: true}
    cap_add: [net_admin]
    command: ""
    entrypoint: []
    configs: [c, {source: c, target: /x, mode: 0440, uid: "1"}, {source: c, target: /y, mode: "440"}, {source: c, target: /z, mode: 440}]
    secrets: [s, {source: s, target: t}]
    cpus: 0.5
    cpu_shares: "10"
    cpu_rt_period: 10
    depends_on: {b: {condition: service_healthy, restart: false}}
    devices: [/dev/a, "/dev/b:/dev/c:r", "nvidia.com/gpu=all", {source: /dev/d, target: /dev/e}]
    dns: 1.1.1.1
    dns_search: a
    env_file: app.env
    label_file: labels.txt
    environment: {U: , T: true, F: 1.10, O: 0440, H: 0x10, E: "", S: 1e3, N: 1_000, Z: 08, B: 12345678901234567890123, Y: True, P: +1, G: 100000000.0, K: 0.00001}
    expose: [80, "81-82/udp"]
    extra_hosts: {h: 1.1.1.1, g: ["[::1]", 2.2.2.2]}
    gpus: all
    group_add: [1, x]
    healthcheck: {test: echo a, interval: 90s, timeout: 1500ms, retries: "3", start_period: 0s, disable: false}
    init: false
    labels: {n: , t: true}
    logging: {driver: d, options: {a: 1, b: }}
    mem_limit: 1g
    memswap_limit: -1
    mem_swappiness: 10
    networks: {n: {aliases: [x], priority: 1}, default: }
    ports: [80, "8000-8001:80-81/udp", "127.0.0.1::82", "[::1]:83:83", "9000-9010:90", {target: 1, published: 2, mode: host}, "3000-3001", "53:53/UDP"]
    pre_start: [{command: echo a}, {command: [b], image: j, environment: [A=1], per_replica: true}]
    post_start: [{command: echo a}]
    privileged: false
    restart: no
    shm_size: 64m
    sysctls: [a=1]
    stop_grace_period: 1h
    tmpfs: /tmp
    ulimits: {nofile: 1, nproc: {soft: 1, hard: 2}}
    volumes: [/a/, "vol:/b:ro,nocopy", "./x:/c:z", "~/y:/d:rshared", {type: bind, source: ./z, target: /e}, {type: tmpfs, target: /f, tmpfs: {size: 1m, mode: 0755}}, {type: bind, source: /z, target: /g, bind: {create_host_path: false}}, {type: volume, source: vol, target: /h}, {type: bind, source: /z/, target: /i, bind: {propagation: shared}}]
    deploy: {replicas: 0, update_config: {parallelism: 0, delay: 0s, monitor: 0s, max_failure_ratio: 0.1}, resources: {limits: {cpus: '0.50', memory: 1g}, reservations: {generic_resources: [{discrete_resource_spec: {kind: a, value: 1}}], devices: [{capabilities: [gpu]}]}}, restart_policy: {delay: 0s, max_attempts: 0}}
  b: {image: i, scale: 0, command: null, network_mode: host, deploy: {}, environment: [], ports: [], working_dir: ""}
  p: {image: i, profiles: [x]}
networks: {n: {external: {name: q}}, unused: , m: {internal: false}}
volumes: {vol: {driver_opts: {a: 1}}, unusedv: }
secrets: {s: {environment: HOME}, us: {file: f}}
configs: {c: {content: "a $$ $HOME"}}
