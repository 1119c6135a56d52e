# The nodes of `eu` serve TLS themselves, with tls.crt and tls.key of the directory CERTIFICATES. User 65532 must be
# able to read them.
#
#   CERTIFICATES=$PWD/certificates docker compose -f docker-compose.cluster.yml -f deploy/compose/tls-files.yml up

x-node: &node
  # Lets a user without capabilities open 443 in the container. Docker sets it by itself; other engines may not.
  sysctls: {net.ipv4.ip_unprivileged_port_start: 0}
  # The whole directory is mounted, because a mounted file would not follow a renewal that replaces it.
  volumes: ["${CERTIFICATES:?set CERTIFICATES to the absolute path of a directory}:/tls:ro"]

x-settings: &settings
  RELAY_TLS_CERT: /tls/tls.crt
  RELAY_TLS_KEY: /tls/tls.key
  # The plain port is published only on the host's loopback address, but to a node the host is another machine.
  RELAY_LISTEN_ADDR: 0.0.0.0:8080

services:
  eu-1:
    <<: *node
    environment: {<<: *settings, RELAY_TLS_PUBLIC_ADDR: "${SITE:-localhost}:443"}
    ports: ["${BIND:-127.0.0.1}:443:443"]
  eu-2:
    <<: *node
    environment: {<<: *settings, RELAY_TLS_PUBLIC_ADDR: "${SITE:-localhost}:8442"}
    ports: ["${BIND:-127.0.0.1}:8442:443"]
  eu-3:
    <<: *node
    environment: {<<: *settings, RELAY_TLS_PUBLIC_ADDR: "${SITE:-localhost}:8443"}
    ports: ["${BIND:-127.0.0.1}:8443:443"]
