services:
  root:
    build: ./source
    env_file: common.env
    ports: ["70:70"]
  web:
    extends: {service: root}
    volumes: [../shared:/shared]
