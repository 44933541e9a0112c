# A server and two workers. For a further worker, copy one, with a host name and a volume of its own.
name: rudder

x-node: &node
  image: ${RUDDER_IMAGE:-rudder:latest}
  pull_policy: never
  privileged: true
  restart: unless-stopped
  stop_grace_period: 1m

x-worker: &worker
  <<: *node
  command: [join, "https://server:6443", --token-file, /join/token]
  depends_on:
    server: {condition: service_healthy}

services:
  server:
    <<: *node
    hostname: server
    environment:
      WORKER_TOKEN_FILE: /join/token
    ports: ["127.0.0.1:6443:6443", "127.0.0.1:8080:80", "127.0.0.1:8443:443"]
    volumes: ["server:/var", "join:/join"]
    healthcheck:
      test: [CMD, test, -s, /join/token]
      interval: 10s
      start_period: 10m
  worker-1:
    <<: *worker
    hostname: worker-1
    volumes: ["worker-1:/var", "join:/join:ro"]
  worker-2:
    <<: *worker
    hostname: worker-2
    volumes: ["worker-2:/var", "join:/join:ro"]

volumes:
  join:
  server:
  worker-1:
  worker-2:
