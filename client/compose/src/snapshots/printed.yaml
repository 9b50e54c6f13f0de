name: p
networks:
  default:
    ipam: {}
    name: p_default
services:
  db:
    command: null
    entrypoint: null
    environment:
      MODE: value
    image: "db:17"
    networks:
      default: null
    restart: unless-stopped
    volumes:
      - source: data
        target: /data
        type: volume
        volume: {}
  web:
    command:
      - serve
      - "--price"
      - "$$5"
    depends_on:
      db:
        condition: service_started
        required: true
    entrypoint: null
    environment:
      MODE: value
    image: web
    networks:
      default: null
    ports:
      - mode: ingress
        protocol: tcp
        published: "80"
        target: 8080
    restart: unless-stopped
volumes:
  data:
    name: p_data
x-common:
  environment:
    - "MODE=value"
  restart: unless-stopped
