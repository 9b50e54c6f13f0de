name: Var${NUMBER}.s
services:
  app:
    image: app:${TAG:-latest}
    env_file: [first.env, {path: missing.env, required: false}]
    environment:
      C: own
      ALL: $PLAIN|$HASH|$SPACED|$SINGLE|$DOUBLE|$LINES|$YAML|$HOME|$NESTED|${COMPOSE_PROJECT_NAME}
      DEFAULTS: ${EMPTY:-a}|${EMPTY-b}|${MISSING-c}|${EMPTY:+d}|${EMPTY+e}|${PLAIN:+f}|${MISSING+g}|${EMPTY?h}
      LAZY: ${PLAIN:-${MISSING:?not evaluated}}
      BRACES: '${MISSING:-{"a": 1}} ${MISSING:-x} }'
      DOLLARS: $$PLAIN $$$PLAIN $1 $ ${PLAIN}s $MISSING.
      NUMBER:
      WORDS: yes
      TIME: 22:22
    command: sh -c "echo \"a b\" '$$x'" it\'s "" a\ b 'c\d' "e\f" \#g
    deploy: {replicas: $NUMBER}
    tty: ${MISSING:-yes}
  raw:
    image: app
    profiles: [tools]
    env_file: [{path: raw.env, format: raw}]
    depends_on: {inactive: {condition: service_started, required: false}}
  inactive:
    image: app
    profiles: [debug]
