# What a preview changes in the shop. Only one stack can publish a port, so the proxy leads to it by name.
services:
  web:
    ports: !reset []
    networks: [front, proxy]
    deploy:
      replicas: 1
      labels:
        - traefik.enable=true
        - traefik.swarm.network=proxy
        - traefik.http.routers.${COMPOSE_PROJECT_NAME}.rule=Host(`${COMPOSE_PROJECT_NAME}.${PREVIEW_DOMAIN:-example.com}`)
        - traefik.http.services.${COMPOSE_PROJECT_NAME}.loadbalancer.server.port=80
  app:
    deploy:
      replicas: 1

networks:
  proxy:
    external: true
