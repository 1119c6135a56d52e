# Nodes without volumes, on a database of CloudNativePG, which would make the first two Secrets.
postgres:
  existingSecret: db-app
  tls:
    caSecret: db-ca
    clientSecret: db-client
settings:
  RELAY_MAX_STORAGE_BYTES: 10GiB
  RELAY_POSTGRES_CONNECTIONS: 12
persistence:
  enabled: false
  size: 256Mi
autoscaling:
  enabled: true
  scaleDown: true
networkPolicy:
  enabled: true
  postgres:
    - podSelector: {matchLabels: {cnpg.io/cluster: db}}
  egress:
    - ports: [{port: 443}]
extraObjects:
  - apiVersion: v1
    kind: Secret
    metadata:
      name: db-app
    stringData:
      uri: postgresql://app:only-for-tests@db-rw.messaging:5432/app
