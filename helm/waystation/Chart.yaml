apiVersion: v2
name: waystation
description: A clustered relay for end-to-end encrypted traffic, with vault requests, mailboxes, libp2p circuits and TURN in one binary
type: application
# `make version` copies both from Cargo.toml.
version: 0.7.0
appVersion: "0.7.0"
# The kubelet runs preStop hooks of type sleep by default from 1.30 on.
kubeVersion: ">=1.30.0-0"
keywords: [relay, websocket, libp2p, end-to-end-encryption]
annotations:
  artifacthub.io/license: MIT
