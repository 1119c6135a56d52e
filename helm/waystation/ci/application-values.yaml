# The relay of one application: tokens by a secret and by a public key, and Web Push with a key of its own.
vault: {enabled: false}
p2p: {enabled: false}
limits:
  RELAY_MAX_STORAGE_BYTES: 2000000000
  RELAY_SUBJECT_MAX_STORAGE_BYTES: 100MB
auth:
  enabled: true
  existingSecret: application
  secondary: true
  audience: chat
  jwks:
    keys:
      - kid: first
        kty: EC
        crv: P-256
        "x": SIK6sepmwPWZl8xIDes01XZnLNs6M2vVG9nnEdrZrPA
        "y": FXcX5SRKQG1mEI1Z7VDxAOQmdow7f6603aOKo6sVnhw
webPush:
  contact: mailto:you@relay.example
  existingSecret: application
networkPolicy:
  enabled: true
  egress:
    - to: [{ipBlock: {cidr: 192.0.2.0/24}}]
extraObjects:
  - apiVersion: v1
    kind: Secret
    metadata:
      name: application
    stringData:
      auth-secret: only-for-tests-0123456789-0123456789
      auth-secondary-secret: only-for-tests-9876543210-9876543210
      web-push-key: only-for-tests-0123456789-0123456789-012340
