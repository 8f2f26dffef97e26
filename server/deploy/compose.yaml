# Three Dotted nodes on ports 6379 to 6381 of this machine:
#
#   DOTTED_PASSWORD=SECRET docker compose -f server/deploy/compose.yaml up --build --wait
x-node: &node
  image: dotted
  restart: unless-stopped
  healthcheck:
    test: [CMD, dotted, status, --ready]
    interval: 5s
    start_period: 15m

x-settings: &settings
  DOTTED_REQUIREPASS: ${DOTTED_PASSWORD:?set DOTTED_PASSWORD to the password for clients}
  # The nodes found a cluster only if all three are new.
  DOTTED_JOIN: "n1:16379,n2:16379,n3:16379"

services:
  n1:
    <<: *node
    build: {context: ../.., dockerfile: server/deploy/Containerfile}
    environment: {<<: *settings, DOTTED_NAME: n1, DOTTED_ADVERTISE: n1}
    ports: ["127.0.0.1:6379:6379"]
    volumes: ["n1:/data"]
  n2:
    <<: *node
    pull_policy: never
    depends_on: [n1]
    environment: {<<: *settings, DOTTED_NAME: n2, DOTTED_ADVERTISE: n2}
    ports: ["127.0.0.1:6380:6379"]
    volumes: ["n2:/data"]
  n3:
    <<: *node
    pull_policy: never
    depends_on: [n1]
    environment: {<<: *settings, DOTTED_NAME: n3, DOTTED_ADVERTISE: n3}
    ports: ["127.0.0.1:6381:6379"]
    volumes: ["n3:/data"]

volumes:
  n1:
  n2:
  n3:
