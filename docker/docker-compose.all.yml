# Three nodes with all roles, without Redis. docs/operate/compose.md has the commands.

x-image: &image
  image: dsync-node:0.3.0
  pull_policy: never
  read_only: true
  cap_drop: [ALL]

x-node: &node
  <<: *image
  restart: unless-stopped
  stop_grace_period: 20s
  mem_limit: 512m
  logging: {driver: json-file, options: {max-size: 10m, max-file: "5"}}
  depends_on:
    init: {condition: service_completed_successfully}
  environment:
    NODE_TYPE: all
    JOIN: node1:8001,node2:8001,node3:8001
    CLUSTER_SECRET_FILE: /etc/dsync/cluster.secret

services:
  # Creates the secret unless the volume has one, and exits.
  init:
    <<: *image
    build: {context: .., dockerfile: docker/Dockerfile.node}
    command: [dsctl, init, --no-context, --secret=/etc/dsync/cluster.secret]
    volumes: ["all_secret:/etc/dsync"]
    tmpfs: [/var/lib/dsync]
    healthcheck: {disable: true}
  node1:
    <<: *node
    hostname: node1
    ports: ["127.0.0.1:8001:8001"]
    volumes: ["all_secret:/etc/dsync:ro", "all_node1:/var/lib/dsync"]
  node2:
    <<: *node
    hostname: node2
    ports: ["127.0.0.1:8002:8001"]
    volumes: ["all_secret:/etc/dsync:ro", "all_node2:/var/lib/dsync"]
  node3:
    <<: *node
    hostname: node3
    ports: ["127.0.0.1:8003:8001"]
    volumes: ["all_secret:/etc/dsync:ro", "all_node3:/var/lib/dsync"]

volumes: {all_secret: {}, all_node1: {}, all_node2: {}, all_node3: {}}
