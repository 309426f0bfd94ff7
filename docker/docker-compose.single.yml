# One node of each type and Redis, for development. With a single node there is no failover: use
# docker-compose.yml in production.
#
#   docker-compose -f docker/docker-compose.single.yml up -d
#   docker-compose -f docker/docker-compose.single.yml exec -T node_lock_1 dsctl context export | dsctl context import -

x-logs: &logs
  driver: json-file
  options: {max-size: 10m, max-file: "5"}

# Each version has its own tag, so that `up` builds the image anew instead of running an older one with this file.
x-image: &image dsync-node:0.3.0

x-node: &node
  image: *image
  logging: *logs
  pull_policy: never
  restart: unless-stopped
  networks: [dist_sys_net]
  stop_grace_period: 20s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    test: ["CMD", "/usr/local/bin/dsd", "healthcheck", "--ready"]
    interval: ${HEALTH_INTERVAL:-10s} # each check starts a process
    timeout: 6s
    retries: 3
    start_period: 20s

x-secret: &secret
  init: {condition: service_completed_successfully}

services:
  # Creates the secret, unless the volume has one, and the files derived from it. Then it exits.
  init:
    image: *image
    # Otherwise Compose 2 tries to pull the image before it builds it.
    pull_policy: never
    build:
      context: ..
      dockerfile: docker/Dockerfile.node
    command:
      - /usr/local/bin/dsctl
      - init
      - --no-context
      - --secret=/etc/dsync/cluster.secret
      - --previous=/etc/dsync/previous.secret
      - --redis-acl=/etc/dsync/users.acl
      - --reader-token=/etc/dsync/reader.token
    networks: [dist_sys_net]
    volumes: ["secrets:/etc/dsync"]
    # In place of an anonymous volume, which `down` would leave behind.
    tmpfs: [/var/lib/dsync]
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    # It is not a server.
    healthcheck: {disable: true}

  redis:
    image: redis:7-bookworm
    logging: *logs
    hostname: redis
    command:
      [redis-server, --appendonly, "yes", --appendfsync, always, --maxmemory-policy, noeviction,
       --aclfile, /etc/dsync/users.acl]
    depends_on: *secret
    restart: unless-stopped
    networks: [dist_sys_net]
    volumes: ["redis_data:/data", "secrets:/etc/dsync:ro"]
    healthcheck:
      # The check has no password, so NOAUTH also means that Redis is up. While Redis loads its data, it answers
      # differently. The nodes find out by themselves whether it accepts writes.
      test: ["CMD-SHELL", "redis-cli ping | grep -Eq '^(PONG|NOAUTH)'"]
      interval: 1s
      timeout: 3s
      retries: 30

  node_lock_1:
    <<: *node
    depends_on: *secret
    environment:
      CLUSTER_SECRET_FILE: /etc/dsync/cluster.secret
      CLUSTER_SECRET_PREVIOUS_FILE: /etc/dsync/previous.secret
      NODE_TYPE: lock
      NODE_ID: node-lock-1
      NODE_PORT: 8001
      NODE_ADVERTISE: node_lock_1:8001
      CLUSTER_ADDRESSES: node_queue_1:9001,node_cache_1:7001
    ports: ["127.0.0.1:8001:8001"]
    volumes: ["lock_1:/var/lib/dsync", "secrets:/etc/dsync:ro"]

  node_queue_1:
    <<: *node
    depends_on:
      init: {condition: service_completed_successfully}
      redis: {condition: service_healthy}
    environment:
      NODE_TYPE: queue
      NODE_ID: node-queue-1
      NODE_PORT: 9001
      NODE_ADVERTISE: node_queue_1:9001
      CLUSTER_ADDRESSES: node_lock_1:8001,node_cache_1:7001
      CLUSTER_SECRET_FILE: /etc/dsync/cluster.secret
      CLUSTER_SECRET_PREVIOUS_FILE: /etc/dsync/previous.secret
      REDIS_HOST: redis
      REDIS_USERNAME: dsync
      REDIS_PASSWORD_FILE: /etc/dsync/redis.password
    ports: ["127.0.0.1:9001:9001"]
    volumes: ["queue_1:/var/lib/dsync", "secrets:/etc/dsync:ro"]

  # It keeps the values in its volume, and needs Redis only at its first start, to import those of version 0.1.
  node_cache_1:
    <<: *node
    depends_on:
      init: {condition: service_completed_successfully}
      redis: {condition: service_healthy}
    environment:
      NODE_TYPE: cache
      NODE_ID: node-cache-1
      NODE_PORT: 7001
      NODE_ADVERTISE: node_cache_1:7001
      RESP_PUBLIC_ADDRESS: 127.0.0.1:7001
      CLUSTER_ADDRESSES: node_lock_1:8001,node_queue_1:9001
      CLUSTER_SECRET_FILE: /etc/dsync/cluster.secret
      CLUSTER_SECRET_PREVIOUS_FILE: /etc/dsync/previous.secret
      REDIS_HOST: redis
      REDIS_USERNAME: dsync
      REDIS_PASSWORD_FILE: /etc/dsync/redis.password
    ports: ["127.0.0.1:7001:7001"]
    volumes: ["cache_1:/var/lib/dsync", "secrets:/etc/dsync:ro"]

networks:
  dist_sys_net:
    driver: bridge

volumes:
  secrets:
  redis_data:
  lock_1:
  queue_1:
  cache_1:
