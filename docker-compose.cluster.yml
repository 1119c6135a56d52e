# Two regions on one machine: three nodes of `eu` and two of `us`, which federate. docs/containers.md explains it.
#
#   docker compose -f docker-compose.cluster.yml up
#   docker compose -f docker-compose.cluster.yml --profile observe up   # and Prometheus, Grafana, a trace collector
#   docker compose -f docker-compose.cluster.yml --profile tls up       # and Caddy, for https:// and wss://
#   cat deploy/compose/postgres.env >> .env                             # from now on, blobs are in PostgreSQL
#   cat deploy/compose/auth.env >> .env                                 # from now on, clients need a token
#
# With deploy/compose/tls-acme.yml or tls-files.yml as a second file, the nodes serve TLS themselves, without Caddy.

x-node: &node
  image: waystation:latest
  # Only eu-1 builds the image, because several builds of one tag collide. No registry has it.
  pull_policy: never
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # Compose kills what has not ended by then, so this is longer than the drain time-out.
  stop_grace_period: 40s
  depends_on:
    secrets:
      condition: service_completed_successfully
  healthcheck:
    test: [CMD, waystation, health, --ready]
    interval: 3s
    timeout: 6s
    start_period: 60s

x-settings: &settings
  RELAY_GRPC_ADDR: 0.0.0.0:7400
  RELAY_GOSSIP_ADDR: 0.0.0.0:7401
  RELAY_METRICS_ADDR: 0.0.0.0:9090
  RELAY_CLUSTER_SECRET_FILE: /secrets/cluster
  RELAY_FEDERATION_ENABLED: "true"
  RELAY_FEDERATION_ADDR: 0.0.0.0:7402
  RELAY_FEDERATION_SECRET_FILE: /secrets/federation
  RELAY_DRAIN_TIMEOUT_SECS: 30
  # A profile cannot change other services, so deploy/compose/postgres.env sets these with it.
  RELAY_STORAGE_BACKEND: ${NODES_STORAGE_BACKEND:-}
  RELAY_POSTGRES_URL_FILE: ${NODES_POSTGRES_URL_FILE:-}
  # A name without a value is passed only if the shell or .env sets it. Never give a lock an empty default: a node takes
  # that for a secret that was lost on the way, and does not start.
  #
  # Clients need a token if there is a secret, as with deploy/compose/auth.env, an issuer or a JWK Set.
  RELAY_AUTH_SECRET:
  RELAY_AUTH_SECRET_FILE:
  RELAY_AUTH_SECONDARY_SECRET:
  # An .env from before 0.6.0 names its first secret in another way. With only the second, a node refuses to start.
  RELAY_AUTH_SECONDARY_SECRET_FILE: ${NODES_AUTH_SECONDARY_SECRET_FILE:-}
  RELAY_AUTH_JWKS:
  RELAY_AUTH_AUDIENCE:
  RELAY_AUTH_AUDIENCE_CLAIM:
  RELAY_AUTH_ISSUER:
  RELAY_AUTH_DISCOVERY:
  RELAY_AUTH_HTTP_NETWORKS:
  RELAY_AUTH_SERVICES:
  RELAY_SERVICES:
  RELAY_P2P_RESERVATION_PEERS:
  RELAY_TURN_SECRET:
  RELAY_TURN_P2P_CREDENTIALS:
  RELAY_METRICS_TOKEN:
  RELAY_PUBLIC_METRICS:
  # The contact switches Web Push on, and deploy/compose/push.env gives both regions one key.
  RELAY_WEB_PUSH_CONTACT:
  RELAY_WEB_PUSH_KEY_FILE: ${NODES_WEB_PUSH_KEY_FILE:-}
  RELAY_WEB_PUSH_ALLOWED_NETWORKS:
  RELAY_WEB_PUSH_PROXY_HOSTS:
  RELAY_VAULT_RATE_LIMIT:
  RELAY_OTLP_ENDPOINT:
  RELAY_TRACE_SAMPLE_RATIO: ${RELAY_TRACE_SAMPLE_RATIO:-0.1}
  # Caddy's own address: whoever else says where a client comes from is not believed.
  RELAY_TRUSTED_PROXIES: ${SUBNET:-10.203.7}.200

x-eu: &eu
  <<: *settings
  RELAY_REGION: eu
  RELAY_POSTGRES_SCHEMA: eu
  RELAY_CLUSTER_SEEDS: eu:7401
  RELAY_FEDERATION_PEERS: https://us:7402

x-us: &us
  <<: *settings
  RELAY_REGION: us
  RELAY_POSTGRES_SCHEMA: us
  RELAY_CLUSTER_SEEDS: us:7401
  RELAY_FEDERATION_PEERS: https://eu:7402

services:
  eu-1:
    <<: *node
    build: .
    environment: {<<: *eu, RELAY_NODE_ID: eu-1, RELAY_P2P_EXTERNAL_ADDRS: /ip4/127.0.0.1/tcp/4011}
    ports: ["127.0.0.1:8081:8080", "127.0.0.1:4011:4001"]
    networks: {default: {aliases: [eu]}}
    volumes: ["eu-1:/data", "secrets:/secrets:ro"]
  eu-2:
    <<: *node
    environment: {<<: *eu, RELAY_NODE_ID: eu-2, RELAY_P2P_EXTERNAL_ADDRS: /ip4/127.0.0.1/tcp/4012}
    ports: ["127.0.0.1:8082:8080", "127.0.0.1:4012:4001"]
    networks: {default: {aliases: [eu]}}
    volumes: ["eu-2:/data", "secrets:/secrets:ro"]
  eu-3:
    <<: *node
    environment: {<<: *eu, RELAY_NODE_ID: eu-3, RELAY_P2P_EXTERNAL_ADDRS: /ip4/127.0.0.1/tcp/4013}
    ports: ["127.0.0.1:8083:8080", "127.0.0.1:4013:4001"]
    networks: {default: {aliases: [eu]}}
    volumes: ["eu-3:/data", "secrets:/secrets:ro"]
  us-1:
    <<: *node
    environment: {<<: *us, RELAY_NODE_ID: us-1, RELAY_P2P_EXTERNAL_ADDRS: /ip4/127.0.0.1/tcp/4014}
    ports: ["127.0.0.1:8084:8080", "127.0.0.1:4014:4001"]
    networks: {default: {aliases: [us]}}
    volumes: ["us-1:/data", "secrets:/secrets:ro"]
  us-2:
    <<: *node
    environment: {<<: *us, RELAY_NODE_ID: us-2, RELAY_P2P_EXTERNAL_ADDRS: /ip4/127.0.0.1/tcp/4015}
    ports: ["127.0.0.1:8085:8080", "127.0.0.1:4015:4001"]
    networks: {default: {aliases: [us]}}
    volumes: ["us-2:/data", "secrets:/secrets:ro"]

  # Makes the secrets on the first start. The relay's own image has no shell to do it.
  secrets:
    image: busybox:1.37
    network_mode: none
    volumes: ["secrets:/secrets", "./deploy/compose/secrets.sh:/secrets.sh:ro"]
    command: [sh, /secrets.sh]

  # One server, with a schema for each region. Nodes that start before it wait for it.
  postgres:
    profiles: [postgres]
    image: postgres:18
    restart: unless-stopped
    shm_size: 256m
    depends_on:
      secrets:
        condition: service_completed_successfully
    environment:
      POSTGRES_USER: waystation
      POSTGRES_PASSWORD_FILE: /secrets/postgres-password
    healthcheck:
      # While the image makes the database, its server listens on a Unix socket only.
      test: [CMD, pg_isready, --host=127.0.0.1, --username=waystation]
      interval: 3s
      start_period: 60s
    volumes: ["postgres:/var/lib/postgresql", "secrets:/secrets:ro"]

  prometheus:
    profiles: [observe]
    image: prom/prometheus:v3.5.0
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./deploy/compose/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./helm/waystation/alerts.yaml:/etc/prometheus/alerts.yaml:ro
      - prometheus:/prometheus
  grafana:
    profiles: [observe]
    image: grafana/grafana:12.3.1
    ports: ["127.0.0.1:3000:3000"]
    environment:
      # Only this machine reaches the port.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Admin
    volumes:
      - ./deploy/compose/grafana/datasource.yaml:/etc/grafana/provisioning/datasources/prometheus.yaml:ro
      - ./deploy/compose/grafana/dashboards.yaml:/etc/grafana/provisioning/dashboards/waystation.yaml:ro
      - ./helm/waystation/dashboards:/var/lib/grafana/dashboards:ro
      - grafana:/var/lib/grafana
  collector:
    profiles: [observe]
    image: otel/opentelemetry-collector:0.157.0
    command: [--config=/etc/collector.yaml]
    volumes: ["./deploy/compose/collector.yaml:/etc/collector.yaml:ro"]

  caddy:
    profiles: [tls]
    image: caddy:2
    ports: ["${BIND:-127.0.0.1}:80:80", "${BIND:-127.0.0.1}:443:443"]
    environment:
      SITE: ${SITE:-localhost}
    networks: {default: {ipv4_address: "${SUBNET:-10.203.7}.200"}}
    volumes: ["./deploy/compose/Caddyfile:/etc/caddy/Caddyfile:ro", "caddy:/data"]

networks:
  default:
    ipam:
      config:
        # Addresses that are given out end before Caddy's.
        - subnet: ${SUBNET:-10.203.7}.0/24
          ip_range: ${SUBNET:-10.203.7}.0/25

volumes:
  eu-1:
  eu-2:
  eu-3:
  us-1:
  us-2:
  secrets:
  postgres:
  prometheus:
  grafana:
  caddy:
