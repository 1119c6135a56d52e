# Everybody who may connect is named, and the port for operators is open to some.
replicaCount: 3
admin:
  enabled: true
  secondary: true
  rolesSecret: roles
networkPolicy:
  enabled: true
  clients:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: ingress}}
  metrics:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
  admin:
    - podSelector: {matchLabels: {app: operators}}
  egress:
    - to: [{ipBlock: {cidr: 192.0.2.0/24}}]
      ports: [{port: 443}]
p2p:
  enabled: false
serviceAccount: {create: true}
merge:
  pod:
    spec:
      dnsConfig: {options: [{name: ndots, value: "2"}]}
extraObjects:
  - apiVersion: v1
    kind: Secret
    metadata: {name: roles}
    stringData: {admin-roles: reader token dashboard only-an-example-of-a-token}
