FROM debian:stable-slim
RUN apt-get update && apt-get install --yes --no-install-recommends sqlite3 && rm -r /var/lib/apt/lists
