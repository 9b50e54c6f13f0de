include:
  - sub/compose.yaml
  - path: [sub/second.yaml, sub/second.override.yaml]
    project_directory: .
    env_file: sub/second.env
services:
  app:
    image: app:$SHARED$OWN
    depends_on: [db]
  db:
    restart: always
