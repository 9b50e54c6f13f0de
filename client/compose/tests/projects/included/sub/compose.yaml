name: ignored
services:
  db:
    image: db:$SHARED-$OWN
    volumes: [./init:/init, data:/data]
    configs: [settings]
volumes: {data: }
configs: {settings: {file: settings.conf}}
