services:
  wordpress:
    image: ${REGISTRY}wordpress:6
    restart: always
    depends_on:
      - db
    ports:
      - "8080:80"
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_NAME: wordpress
      WORDPRESS_DB_USER: wordpress
      WORDPRESS_DB_PASSWORD: pollen
      RELEASE: ${RELEASE}
    healthcheck:
      test: wget -q -O /dev/null http://127.0.0.1/wp-admin/install.php
      interval: 3s
      start_period: 15s

  db:
    image: ${REGISTRY}mariadb:10
    restart: always
    environment:
      MARIADB_ROOT_PASSWORD: nectar
      MARIADB_DATABASE: wordpress
      MARIADB_USER: wordpress
      MARIADB_PASSWORD: pollen
    volumes:
      - db:/var/lib/mysql
      - ./initdb:/docker-entrypoint-initdb.d:ro
    healthcheck:
      test: mariadb-admin ping --host 127.0.0.1
      interval: 2s
      retries: 3

volumes:
  db:
