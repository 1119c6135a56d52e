# Two databases of CloudNativePG, which would make the Secrets. The second has more nodes and a larger disk.
replicaCount: 2
postgres:
  existingSecret: db-app
  tls: {caSecret: db-ca}
  databases:
    b:
      existingSecret: db-b-app
      tls: {caSecret: db-b-ca}
      replicaCount: 3
      settings:
        RELAY_MAX_STORAGE_BYTES: 20GiB
settings:
  RELAY_MAX_STORAGE_BYTES: 10GiB
p2p:
  service: {enabled: true}
extraObjects:
  - apiVersion: v1
    kind: Secret
    metadata:
      name: db-app
    stringData:
      uri: postgresql://app:only-for-tests@db-rw.messaging:5432/app
  - apiVersion: v1
    kind: Secret
    metadata:
      name: db-b-app
    stringData:
      uri: postgresql://app:only-for-tests@db-b-rw.messaging:5432/app
