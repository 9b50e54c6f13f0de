# An image with swarmd and swarmctl. Compile them first, then build the image:
#
#     cargo build --profile dist --bin swarmd --bin swarmctl
#     docker build -t skep -f deploy/container/Dockerfile target/dist
#
# To start a manager that runs its tasks on the Docker engine of the same machine:
#
#     docker run -d --name swarmd --network host --restart unless-stopped \
#       -v swarmd:/var/lib/swarmd -v /var/run/docker.sock:/var/run/docker.sock -v /dev/shm:/dev/shm skep
#     docker exec swarmd swarmctl node ls
#
# Put options for swarmd, such as `--join-addr` and `--join-token`, after the image name. swarmd writes the secrets of
# tasks to /dev/shm, and the engine mounts them from there. So both must share that directory.
#
# To upgrade, remove the container and start a new one with the same volume. The tasks keep running. The base image
# needs a C library at least as new as the one on the build machine.
FROM debian:trixie-slim
COPY swarmd swarmctl /usr/bin/
ENV SWARM_STATE_DIR=/var/lib/swarmd \
    SWARM_EXECUTOR=docker
VOLUME /var/lib/swarmd
# Managers and workers connect to port 4242. Docker engines discover each other on port 7946.
EXPOSE 4242 7946
ENTRYPOINT ["swarmd"]
