FROM debian:stable-slim
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates openssh-client restic && rm -r /var/lib/apt/lists
