# The nodes of `eu` serve TLS themselves, with a certificate for SITE that they get by ACME. The authority must reach
# port 443 of this machine by that name.
#
#   SITE=relay.example docker compose -f docker-compose.cluster.yml -f deploy/compose/tls-acme.yml up

x-node: &node
  # Lets a user without capabilities open 443 in the container. Docker sets it by itself; other engines may not.
  sysctls: {net.ipv4.ip_unprivileged_port_start: 0}

x-settings: &settings
  RELAY_TLS_DOMAINS: ${SITE:?set SITE to the name of this machine}
  RELAY_ACME_DIRECTORY:
  RELAY_ACME_EMAIL:
  # The plain port is published only on the host's loopback address, but to a node the host is another machine.
  RELAY_LISTEN_ADDR: 0.0.0.0:8080

services:
  eu-1:
    <<: *node
    environment: *settings
    ports: ["${BIND:-0.0.0.0}:443:443"]
  eu-2:
    <<: *node
    environment: {<<: *settings, RELAY_TLS_PUBLIC_ADDR: "${SITE}:8442"}
    ports: ["${BIND:-0.0.0.0}:8442:443"]
  eu-3:
    <<: *node
    environment: {<<: *settings, RELAY_TLS_PUBLIC_ADDR: "${SITE}:8443"}
    ports: ["${BIND:-0.0.0.0}:8443:443"]
