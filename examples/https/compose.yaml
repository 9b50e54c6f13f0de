# Traefik, which gets certificates and passes requests on to services with its labels. README.md has the commands.
# REGISTRY is an optional prefix for the image, such as "registry.example.com/".
version: "3.8"

services:
  traefik:
    image: ${REGISTRY:-}traefik:3.7
    command:
      - --providers.swarm.exposedByDefault=false
      - --providers.swarm.network=proxy
      - --entryPoints.web.address=:80
      - --entryPoints.web.http.redirections.entryPoint.to=websecure
      - --entryPoints.websecure.address=:443
      - --entryPoints.websecure.asDefault=true
      - --entryPoints.websecure.http.tls.certResolver=acme
      - --certificatesResolvers.acme.acme.email=${EMAIL:?set EMAIL to your address}
      - --certificatesResolvers.acme.acme.caServer=${ACME_SERVER:-https://acme-v02.api.letsencrypt.org/directory}
      - --certificatesResolvers.acme.acme.storage=/certificates/acme.json
      - --certificatesResolvers.acme.acme.httpChallenge.entryPoint=web
      - --accessLog=true
    ports:
      - "80:80"
      - "443:443"
    networks: [proxy]
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock:ro
      - certificates:/certificates
    deploy:
      placement:
        constraints: [node.role == manager]

networks:
  proxy:
    name: proxy

volumes:
  certificates:
