# Three agents keep an HAProxy's pool in sync with a web service, even when the leader dies:
#
#   docker compose up --build -d --wait
#   curl localhost:8080                                  # answered by one of the web containers
#   docker compose up -d --no-deps --scale web=4 web     # the pool follows within seconds
#   docker compose kill a1                               # the leader
#   curl localhost:8568/status/cluster                   # seconds later, a2 leads, and health is degraded
#   docker compose up -d --no-deps --scale web=2 web     # the pool still follows
#
# The pool is shown at http://localhost:8080/stats, and each agent's UI at http://localhost:8558/ui/, :8568 and :8578.
# If port 8080 is in use, set QUORATE_LB_PORT. `docker compose down` keeps the cluster's data; --volumes deletes it.
# scripts/compose-test runs these commands. It sets the two image variables if it cannot pull images.
x-container: &container
  networks: [quorate]
  # PID 1 forwards signals and reaps orphans.
  init: true
  logging:
    driver: json-file
    options: { max-size: 10m, max-file: "3" }

x-agent: &agent
  <<: *container
  # a1 builds this image for all agents.
  image: quorate
  pull_policy: never
  depends_on:
    keygen: { condition: service_completed_successfully }
    lb: { condition: service_started }
    web: { condition: service_started }
  restart: "no"
  # On shutdown, an agent gives its runs their grace period, then transfers leadership.
  stop_grace_period: 2m
  healthcheck:
    test: ["CMD", "quorate", "ready"]
    interval: 5s
    timeout: 5s
    retries: 3
    start_period: 2m

services:
  a1:
    <<: *agent
    build:
      context: .
      args:
        BUILD_IMAGE: ${QUORATE_BUILD_IMAGE:-rust:1.100-slim-bookworm}
        RUN_IMAGE: &base ${QUORATE_RUN_IMAGE:-debian:bookworm-slim}
    hostname: a1
    command: ["start", "-config-dir", "/etc/quorate", "-id", "a1"]
    ports: ["127.0.0.1:8558:8558"]
    volumes: ["./examples/compose:/etc/quorate:ro", "a1:/quorate/data", "key:/key:ro", "pool:/pool"]
  a2:
    <<: *agent
    hostname: a2
    command: ["start", "-config-dir", "/etc/quorate", "-id", "a2"]
    ports: ["127.0.0.1:8568:8558"]
    volumes: ["./examples/compose:/etc/quorate:ro", "a2:/quorate/data", "key:/key:ro", "pool:/pool"]
  a3:
    <<: *agent
    hostname: a3
    command: ["start", "-config-dir", "/etc/quorate", "-id", "a3"]
    ports: ["127.0.0.1:8578:8558"]
    volumes: ["./examples/compose:/etc/quorate:ro", "a3:/quorate/data", "key:/key:ro", "pool:/pool"]

  # Generates the gossip encryption key once. Without it, any user of the host could join the cluster.
  keygen:
    image: quorate
    pull_policy: never
    network_mode: none
    entrypoint: ["sh", "-ec", "test -s /key/gossip.key || { umask 077; quorate keygen > /key/gossip.key; }"]
    volumes: ["key:/key"]

  # The service. Each container responds with its host name.
  web:
    <<: *container
    build:
      context: examples/compose
      args: { RUN_IMAGE: *base, PACKAGES: busybox }
    command: ["sh", "-c", 'echo "Hello from web container $$HOSTNAME" > /tmp/index.html && exec busybox httpd -f -p 8000 -h /tmp']
    deploy: { replicas: 2 }

  # The device. It knows only the servers that the leader writes to /pool, and reloads on a request to port 9999.
  lb:
    <<: *container
    build:
      context: examples/compose
      args: { RUN_IMAGE: *base, PACKAGES: haproxy busybox }
    command: ["haproxy", "-W", "-S", "0.0.0.0:9999", "-f", "/etc/haproxy/haproxy.cfg", "-f", "/pool"]
    ports: ["127.0.0.1:${QUORATE_LB_PORT:-8080}:8080"]
    volumes: ["./examples/compose/haproxy.cfg:/etc/haproxy/haproxy.cfg:ro", "pool:/pool:ro"]
    # Makes `up --wait` return only once a request reaches a web container.
    healthcheck:
      test: ["CMD", "busybox", "wget", "-Y", "off", "-qO-", "http://127.0.0.1:8080/"]
      interval: 3s
      timeout: 5s
      start_period: 2m

volumes:
  a1:
  a2:
  a3:
  key:
  pool:

networks:
  quorate:
    driver: bridge
