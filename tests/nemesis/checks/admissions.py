"""The findings that the manual announces. They are counted, and do not fail a run."""

from tests.nemesis.checks import ownership, requests

EVERYWHERE = {
    "acknowledged blob came back/fault": "it comes again if no live node remembers the acknowledgment",
    "blob twice on one connection/fault": "a repeated message may be stored at two nodes",
    "connected vault called absent/fault": "vaults on the other side of a cut count as not connected",
    f"{requests.RETRY_ELSEWHERE}/fault": "the vault has moved, and no node in reach remembers the request",
    "purged blob came back as a repeat/fault": "an attempt that had no answer may be stored after the purge",
    "a store was unavailable/fault": "the library tells the application that the backlog is incomplete",
    "loss of a wiped node is listed": "a node that returns without its data is a problem",
}
# One database has all blobs and bindings, so it has no slow store and no second opinion. With two, a finding has one of
# these titles only if it involves both.
BETWEEN_STORES = {
    "purged blob came back/fault": "blobs of a store may come until it has heard of the purge",
    "young vault name taken by a second key/fault": "a name bound in a split may have two keys until it heals",
    "message overtaken while its node was out of reach": "later messages do not wait for a node that the sender left",
    "purge lost with its disk": "the only store that knew of the purge was wiped or restored",
}
# A finding has one of these titles only under the conditions in `ownership.py` and `requests.py`.
BETWEEN_CLUSTERS = {
    ownership.YOUNG: "a region takes a name for free until the binding has reached it",
    ownership.WRONG_CLOCK: "a wrong clock decides which of two bindings is older",
    ownership.WIPED: "the only store that had the binding was wiped or restored",
    "blob stayed with the second key": "where a name has two keys, neither may read or delete the other's mail",
    f"{requests.RETRY_ABROAD}/fault": "the vault's new region has not heard of the request",
    f"{requests.RETRY_ABROAD}/planned": "a retry may be quicker than the news from the vault's former region",
}
WITH_WRONG_CLOCK = {
    "young vault name stays with the second key": "a wrong clock decides which of two bindings in a split is older",
}


def admission(run, finding):
    """The reason for which a finding is admitted, or None."""
    reasons = dict(EVERYWHERE)
    reasons |= BETWEEN_STORES if run.setup != "postgres" else {}
    reasons |= BETWEEN_CLUSTERS if run.is_federation else {}
    reasons |= WITH_WRONG_CLOCK if run.skew and run.setup != "postgres" else {}
    return reasons.get(finding.title)
