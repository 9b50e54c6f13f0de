FROM debian:13-slim
# The setting keeps Debian's package from creating a database of its own.
RUN mkdir -p /etc/postgresql-common/createcluster.d \
    && echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.d/recipe.conf \
    && apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
        ca-certificates etcd-server haproxy patroni pgbackrest postgresql-17 python3-etcd \
    && apt-get clean \
    && rm -r /var/lib/apt/lists \
    && chown postgres: /var/lib/etcd
COPY haproxy.cfg /etc/haproxy/haproxy.cfg
COPY recipe /opt/recipe
RUN printf '#!/bin/sh\nexec python3 -uB /opt/recipe "$@"\n' >/usr/local/bin/recipe \
    && chmod -R a+rX /opt/recipe /etc/haproxy \
    && chmod a+rx /usr/local/bin/recipe
ENV PATH=/usr/lib/postgresql/17/bin:/usr/local/bin:/usr/sbin:/usr/bin \
    LANG=C.UTF-8 \
    PGBACKREST_CONFIG=/tmp/pgbackrest.conf \
    PATRONICTL_CONFIG_FILE=/tmp/patroni.yaml
USER postgres
