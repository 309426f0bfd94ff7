# The whole system: three lock nodes, three queue nodes (or more), three cache nodes, and the Redis that
# stores the jobs. Locks and cached values are in the volumes of their nodes, replicated with Raft.
# Tested with docker-compose 1.29 and with Compose 2.
#
#   docker-compose -f docker/docker-compose.yml up -d
#   docker-compose -f docker/docker-compose.yml up -d --scale node_queue_scalable=3
#   docker-compose -f docker/docker-compose.yml down             keeps all locks, jobs and cached values
#   docker-compose -f docker/docker-compose.yml down --volumes   deletes them
#
# docs/operate/upgrade.md has the steps of an upgrade.
#
# Clients need a token: `init` creates the secret, which is stored in a volume. The ports are published only on
# this machine (127.0.0.1). This command gives the dsctl of this machine access:
#
#   docker-compose -f docker/docker-compose.yml exec -T node_lock_1 dsctl context export | dsctl context import -

x-logs: &logs
  driver: json-file
  options: {max-size: 10m, max-file: "5"}

# Each version has its own tag, so that `up` builds the image anew instead of running an older one with this file.
x-image: &image dsync-node:0.3.0

x-node: &node
  image: *image
  logging: *logs
  # The first service below builds the image; it is never pulled.
  pull_policy: never
  restart: unless-stopped
  networks: [dist_sys_net]
  stop_grace_period: 20s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck: &health
    test: ["CMD", "/usr/local/bin/dsd", "healthcheck", "--ready"]
    interval: ${HEALTH_INTERVAL:-10s} # each check starts a process
    timeout: 6s
    retries: 3
    start_period: 20s

# For nodes that need only the secret.
x-secret: &secret
  init: {condition: service_completed_successfully}

# For nodes that need Redis.
x-stored: &stored
  init: {condition: service_completed_successfully}
  redis: {condition: service_healthy}

x-common: &common
  CLUSTER_SECRET_FILE: /etc/dsync/cluster.secret
  # Empty, except during a change of the secret: see docs/operate/secrets.md.
  CLUSTER_SECRET_PREVIOUS_FILE: /etc/dsync/previous.secret
  METRICS_ADDR: 0.0.0.0:9464

x-redis: &redis
  <<: *common
  REDIS_HOST: redis
  REDIS_PORT: 6379
  REDIS_USERNAME: dsync
  REDIS_PASSWORD_FILE: /etc/dsync/redis.password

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
    # Every change is on disk before it is acknowledged, and no data is evicted.
    command:
      - redis-server
      - --appendonly
      - "yes"
      - --appendfsync
      - always
      - --maxmemory-policy
      - noeviction
      # Access only with the password of the cluster, and only to the keys of dsync.
      - --aclfile
      - /etc/dsync/users.acl
    depends_on: *secret
    restart: unless-stopped
    networks: [dist_sys_net]
    volumes: ["redis_data:/data", "secrets:/etc/dsync:ro"]
    stop_grace_period: 20s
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
      <<: *common
      NODE_TYPE: lock
      NODE_ID: node-lock-1
      NODE_PORT: 8001
      NODE_ADVERTISE: node_lock_1:8001
      PEER_ADDRESSES: node_lock_2:8002,node_lock_3:8003
      CLUSTER_ADDRESSES: node_queue_1:9001,node_cache_1:7001
    ports: ["127.0.0.1:8001:8001"]
    volumes: ["lock_1:/var/lib/dsync", "secrets:/etc/dsync:ro"]

  node_lock_2:
    <<: *node
    depends_on: *secret
    environment:
      <<: *common
      NODE_TYPE: lock
      NODE_ID: node-lock-2
      NODE_PORT: 8002
      NODE_ADVERTISE: node_lock_2:8002
      PEER_ADDRESSES: node_lock_1:8001,node_lock_3:8003
      CLUSTER_ADDRESSES: node_queue_2:9002,node_cache_2:7002
    ports: ["127.0.0.1:8002:8002"]
    volumes: ["lock_2:/var/lib/dsync", "secrets:/etc/dsync:ro"]

  node_lock_3:
    <<: *node
    depends_on: *secret
    environment:
      <<: *common
      NODE_TYPE: lock
      NODE_ID: node-lock-3
      NODE_PORT: 8003
      NODE_ADVERTISE: node_lock_3:8003
      PEER_ADDRESSES: node_lock_1:8001,node_lock_2:8002
      CLUSTER_ADDRESSES: node_queue_3:9003,node_cache_3:7003
    ports: ["127.0.0.1:8003:8003"]
    volumes: ["lock_3:/var/lib/dsync", "secrets:/etc/dsync:ro"]

  node_queue_1:
    <<: *node
    depends_on: *stored
    environment:
      <<: *redis
      NODE_TYPE: queue
      NODE_ID: node-queue-1
      NODE_PORT: 9001
      NODE_ADVERTISE: node_queue_1:9001
      PEER_ADDRESSES: node_queue_2:9002,node_queue_3:9003
      CLUSTER_ADDRESSES: node_lock_1:8001,node_cache_1:7001
    ports: ["127.0.0.1:9001:9001"]
    volumes: ["queue_1:/var/lib/dsync", "secrets:/etc/dsync:ro"]

  node_queue_2:
    <<: *node
    depends_on: *stored
    environment:
      <<: *redis
      NODE_TYPE: queue
      NODE_ID: node-queue-2
      NODE_PORT: 9002
      NODE_ADVERTISE: node_queue_2:9002
      PEER_ADDRESSES: node_queue_1:9001,node_queue_3:9003
      CLUSTER_ADDRESSES: node_lock_2:8002,node_cache_2:7002
    ports: ["127.0.0.1:9002:9002"]
    volumes: ["queue_2:/var/lib/dsync", "secrets:/etc/dsync:ro"]

  node_queue_3:
    <<: *node
    depends_on: *stored
    environment:
      <<: *redis
      NODE_TYPE: queue
      NODE_ID: node-queue-3
      NODE_PORT: 9003
      NODE_ADVERTISE: node_queue_3:9003
      PEER_ADDRESSES: node_queue_1:9001,node_queue_2:9002
      CLUSTER_ADDRESSES: node_lock_3:8003,node_cache_3:7003
    ports: ["127.0.0.1:9003:9003"]
    volumes: ["queue_3:/var/lib/dsync", "secrets:/etc/dsync:ro"]

  # The cache nodes need Redis only at their first start, to import the values that version 0.1 stored there.
  node_cache_1:
    <<: *node
    depends_on: *stored
    environment:
      <<: *redis
      NODE_TYPE: cache
      NODE_ID: node-cache-1
      NODE_PORT: 7001
      NODE_ADVERTISE: node_cache_1:7001
      # What the node names as the master to Redis clients that come through its published port.
      RESP_PUBLIC_ADDRESS: 127.0.0.1:7001
      PEER_ADDRESSES: node_cache_2:7002,node_cache_3:7003
      CLUSTER_ADDRESSES: node_lock_1:8001,node_queue_1:9001
    ports: ["127.0.0.1:7001:7001"]
    volumes: ["cache_1:/var/lib/dsync", "secrets:/etc/dsync:ro"]

  node_cache_2:
    <<: *node
    depends_on: *stored
    environment:
      <<: *redis
      NODE_TYPE: cache
      NODE_ID: node-cache-2
      NODE_PORT: 7002
      NODE_ADVERTISE: node_cache_2:7002
      RESP_PUBLIC_ADDRESS: 127.0.0.1:7002
      PEER_ADDRESSES: node_cache_1:7001,node_cache_3:7003
      CLUSTER_ADDRESSES: node_lock_2:8002,node_queue_2:9002
    ports: ["127.0.0.1:7002:7002"]
    volumes: ["cache_2:/var/lib/dsync", "secrets:/etc/dsync:ro"]

  node_cache_3:
    <<: *node
    depends_on: *stored
    environment:
      <<: *redis
      NODE_TYPE: cache
      NODE_ID: node-cache-3
      NODE_PORT: 7003
      NODE_ADVERTISE: node_cache_3:7003
      RESP_PUBLIC_ADDRESS: 127.0.0.1:7003
      PEER_ADDRESSES: node_cache_1:7001,node_cache_2:7002
      CLUSTER_ADDRESSES: node_lock_3:8003,node_queue_3:9003
    ports: ["127.0.0.1:7003:7003"]
    volumes: ["cache_3:/var/lib/dsync", "secrets:/etc/dsync:ro"]

  # More queue nodes, with --scale node_queue_scalable=N. Each generates its own NODE_ID, and the other nodes find it
  # through Redis.
  node_queue_scalable:
    <<: *node
    depends_on: *stored
    environment:
      <<: *redis
      NODE_TYPE: queue
      NODE_ID: auto
      NODE_PORT: 9004
      PEER_ADDRESSES: node_queue_1:9001,node_queue_2:9002,node_queue_3:9003
      CLUSTER_ADDRESSES: node_lock_1:8001,node_cache_1:7001
      # For dsctl inside the container: by default it would use the ports of the other nodes.
      DSCTL_ENDPOINTS: 127.0.0.1:9004
      # Its jobs are in Redis. Its name is kept in the container: it outlasts a restart, and is removed by `down`.
      DATA_DIR: /var/tmp/dsync
    read_only: false
    volumes: ["secrets:/etc/dsync:ro"]
    # In place of an anonymous volume. With options, Compose 1.29 could not replace a container that has one.
    tmpfs: [/var/lib/dsync]

networks:
  dist_sys_net:
    driver: bridge

volumes:
  secrets:
  redis_data:
  lock_1:
  lock_2:
  lock_3:
  queue_1:
  queue_2:
  queue_3:
  cache_1:
  cache_2:
  cache_3:
