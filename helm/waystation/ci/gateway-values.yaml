replicaCount: 2
httpRoute:
  enabled: true
  parentRefs:
    - name: public
      namespace: gateways
      sectionName: https
  hostnames: [relay.example]
  timeouts: {request: 90s}
service:
  appProtocol: kubernetes.io/ws
settings:
  RELAY_TRUSTED_PROXIES: 10.0.0.0/8
