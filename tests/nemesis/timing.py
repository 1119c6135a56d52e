"""The times within which the cluster must do something."""

# A binding must be safe at every node of every region after so many seconds without a fault.
SPREAD_SECONDS = 3
# A healthy node must serve a client within this time while links between other nodes are cut.
SERVICE_SECONDS = 5
# A starting node waits so long for the other regions. This is the default of RELAY_JOIN_TIMEOUT_SECS.
JOIN_SECONDS = 15
# The effects of a fault may outlast it by this much: links time out after 10 seconds, and then reconnect.
SETTLE_SECONDS = 12
# A link to a federated cluster may take another 10 seconds until it is retried.
FEDERATION_SETTLE_SECONDS = SETTLE_SECONDS + 10


def settle_seconds(setup):
    return FEDERATION_SETTLE_SECONDS if setup == "federation" else SETTLE_SECONDS
