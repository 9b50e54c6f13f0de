# Three databases that `swarmctl cluster export` backs up with their own tools. README.md explains the commands.
name: dumps

services:
  postgres:
    image: postgres:17
    restart: always
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/password
    secrets: [password]
    volumes: [postgres:/var/lib/postgresql/data]
    labels:
      skep.backup.replaces: /var/lib/postgresql/data
      skep.backup.dump: pg_dumpall --username postgres --clean --if-exists
      # The role that runs the restore exists already.
      skep.backup.restore: |
        until pg_isready --quiet --host 127.0.0.1; do sleep 1; done
        sed -E '1,/^\\connect/{/^(DROP ROLE IF EXISTS|CREATE ROLE) postgres;$$/d}' |
          psql --quiet --username postgres --set ON_ERROR_STOP=1

  mariadb:
    image: mariadb:11
    restart: always
    environment:
      MARIADB_ROOT_PASSWORD: ${MARIADB_ROOT_PASSWORD:?}
      MARIADB_DATABASE: app
      MARIADB_USER: app
      MARIADB_PASSWORD: ${MARIADB_PASSWORD:?}
    volumes: [mariadb:/var/lib/mysql]
    labels:
      skep.backup.replaces: /var/lib/mysql
      skep.backup.dump: |
        MYSQL_PWD="$$MARIADB_ROOT_PASSWORD" mariadb-dump --single-transaction --routines --events \
          --all-databases --ignore-database=mysql --ignore-database=sys
      skep.backup.restore: |
        until mariadb-admin --silent --host 127.0.0.1 ping; do sleep 1; done
        MYSQL_PWD="$$MARIADB_ROOT_PASSWORD" mariadb

  # Few images of applications have sqlite3. So this service mounts the application's volume, and only waits.
  sqlite:
    build: sqlite
    restart: always
    init: true
    command: [sleep, infinity]
    volumes: [files:/data]
    labels:
      skep.backup.replaces: /data
      # The open transaction keeps writes from restarting the copy. tar exits with 1 if another file changes meanwhile.
      skep.backup.dump: |
        test -s /data/app.db
        copy=$$(mktemp -d)
        trap 'rm -r "$$copy"' EXIT
        sqlite3 -bail /data/app.db '.timeout 60000' 'BEGIN; SELECT count(*) FROM sqlite_schema' ".backup $$copy/app.db" >&2
        chown --reference /data/app.db "$$copy/app.db"
        tar -c -C "$$copy" app.db -C /data --exclude ./app.db --exclude './app.db-*' . || test $$? = 1
      skep.backup.restore: tar -x -C /data

volumes:
  postgres:
  mariadb:
  files:

secrets:
  password:
    environment: POSTGRES_PASSWORD
