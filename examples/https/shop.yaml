# Puts the shop behind Traefik. Deploy it together with ../shop/compose.yaml.
version: "3.8"

services:
  web:
    networks: [front, proxy]
    deploy:
      labels:
        traefik.enable: "true"
        traefik.http.routers.shop.rule: Host(`${DOMAIN:?set DOMAIN to the name of the shop}`)
        traefik.http.services.shop.loadBalancer.server.port: "80"
        # Traefik looks for tasks only every 15 seconds. The virtual IP follows an update at once.
        traefik.swarm.lbswarm: "true"

networks:
  proxy:
    external: true
