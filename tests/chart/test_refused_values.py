"""Values that cannot work are refused with a message that names the value and the cure."""


import pytest

from tests.chart import helm
from tests.chart.helm import CHART, POSTGRES

FEDERATION = "federation.enabled=true,region=eu,federation.existingSecret=federation"
TWO = f"{POSTGRES},postgres.databases.b.existingSecret=db-b"
KEYS = "auth.enabled=true,auth.audience=chat,auth.jwks.keys[0].kty=EC"
# Settings as `--set` takes them, and what the message must say.
REFUSED = {
    "replicas=3": ["replicas", "not allowed"],
    "service.prot=80": ["service", "prot", "not allowed"],
    "settings.RELAY_LOGLEVEL=debug": ["RELAY_LOGLEVEL", "not allowed"],
    "settings.RELAY_RATE_LIMIT=0": ["RELAY_RATE_LIMIT", "1"],
    "settings.RELAY_LOG_FORMAT=yaml": ["RELAY_LOG_FORMAT", "json"],
    "settings.RELAY_MAX_CONNECTIONS=100k": ["RELAY_MAX_CONNECTIONS"],
    "settings.RELAY_MAX_MESSAGE_SIZE=2m": ["RELAY_MAX_MESSAGE_SIZE"],
    "settings.RELAY_WRITE_TIMEOUT_SECS=1h30": ["RELAY_WRITE_TIMEOUT_SECS"],
    "settings.RELAY_PUBLIC_METRICS=perhaps": ["RELAY_PUBLIC_METRICS"],
    "settings.RELAY_FEDERATION_INSECURE=yes": ["RELAY_FEDERATION_INSECURE"],
    "settings.RELAY_REGION=eu": ["settings.RELAY_REGION: set region"],
    "settings.RELAY_CLUSTER_SECRET=0123456789abcdef": ["settings.RELAY_CLUSTER_SECRET", "clusterSecret.existingSecret"],
    "fullnameOverride=1e3": ["fullnameOverride", "must begin with a letter"],
    "image.pullPolicy=Sometimes": ["pullPolicy", "IfNotPresent"],
    "persistence.size=10GB": ["persistence.size: 10GB", "write it like 10Gi"],
    "replicaCount=0,persistence.whenScaled=Delete": ["persistence.whenScaled", "set it to Retain"],
    "replicaCount=3,persistence.whenScaled=Delete": ["persistence.whenScaled", "set it to Retain"],
    "merge.statefulSet.spec.persistentVolumeClaimRetentionPolicy.whenScaled=Delete": ["set persistence instead"],
    "merge.statefulSet.spec.volumeClaimTemplates[0].spec.volumeMode=Block": ["each needs a metadata.name"],
    "merge.pod.hostPID=true": ["hostPID", "not allowed"],
    "admin.rolesSecret=roles": ["admin.rolesSecret", "set admin.enabled=true"],
    "persistence.size=300Mi": ["persistence.size: 300Mi", "take 1Gi or more"],
    "postgres.existingSecret=db-app": ["settings.RELAY_MAX_STORAGE_BYTES", "set it to a third of the database's disk"],
    "settings.RELAY_STORAGE_BACKEND=postgres": ["settings.RELAY_STORAGE_BACKEND", "postgres.existingSecret"],
    "settings.RELAY_POSTGRES_URL=postgres://db": ["settings.RELAY_POSTGRES_URL", "postgres.existingSecret"],
    "postgres.tls.caSecret=db-ca": ["postgres.existingSecret: there is no database"],
    f"{POSTGRES},settings.RELAY_STORAGE_BACKEND=memory": ["settings.RELAY_STORAGE_BACKEND: remove it"],
    f"{POSTGRES},postgres.key=../uri": ["postgres", "key"],
    f"{POSTGRES},postgres.movingOut=true": ["postgres.movingOut", "run 2 nodes or more"],
    f"{POSTGRES},postgres.databases.b.replicaCount=2": ["databases", "existingSecret"],
    f"{POSTGRES},postgres.databases.b-1.existingSecret=db-b": ["b-1", "pattern"],
    f"{TWO},postgres.databases.b.settings.RELAY_LOGLEVEL=debug": ["RELAY_LOGLEVEL", "not allowed"],
    f"{TWO},postgres.databases.b.settings.RELAY_NODE_ID=a": ["settings.RELAY_NODE_ID: remove it"],
    f"{TWO},postgres.databases.c.existingSecret=db-b": ["databases.c.existingSecret", "is the same database"],
    f"{TWO},postgres.databases.b.replicaCount=0": ["postgres.databases.b.replicaCount", "Retire a database"],
    f"{TWO},postgres.movingOut=true,replicaCount=2": ["postgres.movingOut", "retire those of postgres.databases"],
    f"{TWO},fullnameOverride={'r' * 51}": ["postgres.databases.b", "52 characters"],
    f"{TWO},p2p.service.firstNodePort=30400": ["p2p.service.firstNodePort", "the same ports"],
    f"{TWO},extraEnv[0].name=RELAY_POSTGRES_URL_FILE,extraEnv[0].value=/url": ["extraEnv", "the same one"],
    f"{TWO},limits.RELAY_RATE_LIMIT=9,postgres.databases.b.settings.RELAY_RATE_LIMIT=8": ["would override it"],
    "postgres.databases.b.existingSecret=db-b": ["settings.RELAY_MAX_STORAGE_BYTES"],
    "autoscaling.enabled=true,autoscaling.scaleDown=true": ["autoscaling.scaleDown", "set it to false"],
    "resources.requests.memory=2Gi": ["resources.limits.memory: 1Gi", "set it to 2Gi or more"],
    "ingress.enabled=yes": ["ingress", "enabled", "boolean"],
    "ingress=null": ["ingress"],
    "vault=null,evacuationTimeoutSeconds=null": ["vault", "evacuationTimeoutSeconds"],
    "federation.enabled=true,region=eu": ["federation.enabled", "set federation.existingSecret"],
    f"{FEDERATION},region=default": ["region: clusters that federate need different names"],
    f"{FEDERATION},federation.tls.existingSecret=tls": ["federation.existingSecret", "remove it or"],
    f"{FEDERATION},federation.peers={{us.example}}": ["federation.peers: us.example", "write it like https://"],
    "federation.secondary=true": ["federation.secondary", "set federation.existingSecret"],
    "admin.secondary=true": ["admin.secondary", "set admin.enabled=true"],
    "federation.peers={https://us.example:7402}": ["federation.peers", "set federation.enabled=true"],
    "autoscaling.enabled=true,autoscaling.maxReplicas=2": ["autoscaling.maxReplicas: 2", "set it to 3 or more"],
    "httpRoute.enabled=true": ["httpRoute.parentRefs", "set httpRoute.parentRefs[0].name"],
    "p2p.enabled=false,p2p.service.enabled=true": ["p2p.service.enabled", "set p2p.enabled=true"],
    "p2p.service.enabled=true,p2p.service.firstNodePort=30400": [
        "p2p.service.firstNodePort",
        "p2p.service.type=NodePort",
    ],
    "settings.RELAY_SERVICES=turn": ["settings.RELAY_SERVICES", "vault.enabled"],
    "vault.enabled=false,mailbox.enabled=false,p2p.enabled=false": ["vault.enabled", "would serve nothing"],
    "settings.RELAY_TLS_DOMAINS=relay.example": ["settings.RELAY_TLS_DOMAINS", "set tls.domains"],
    "tls.publicAddress=relay.example": ["tls.publicAddress", "set tls.domains or tls.existingSecret"],
    "tls.domains={*.relay.example}": ["tls.domains", "list each name"],
    "tls.existingSecret=tls": ["tls.publicAddress", "the certificate's name"],
    "tls.existingSecret=tls,tls.domains={relay.example}": ["tls.domains", "remove it or tls.existingSecret"],
    "tls.existingSecret=tls,service.port=443": ["tls.port: 443", "another port"],
    "tls.existingSecret=tls,tls.containerPort=8080": ["tls.containerPort", "another port"],
    "turn.existingSecret=turn": ["turn.publicHost", "set it to its host name"],
    "turn.enabled=true,turn.service.enabled=true": ["turn.publicHost", "set it to its host name"],
    "turn.tls.existingSecret=tls": ["turn.enabled", "set it to true"],
    "turn.enabled=true,settings.RELAY_TURN_ENABLED=false": ["settings.RELAY_TURN_ENABLED: remove it"],
    "turn.enabled=true,settings.RELAY_TURN_ENABLED=Off": ["settings.RELAY_TURN_ENABLED: remove it"],
    "auth.discovery=true": ["auth.enabled: the relay would be open", "discovery needs the provider", "auth.audience"],
    "auth.enabled=true,auth.discovery=true,auth.issuer=http://localhost.example": ["or set auth.httpNetworks"],
    f"{KEYS},auth.issuer={{mine,https://id.example}}": ["auth.discovery: auth.jwks has the keys of the first issuer"],
    "auth.services={mailbox}": ["auth.enabled: the relay would be open"],
    "auth.enabled=true,auth.services={none}": ["auth.services: none admits everybody"],
    "settings.RELAY_P2P_RESERVATION_PEERS=": ["settings.RELAY_P2P_RESERVATION_PEERS: it is empty", "or remove it"],
    "settings.RELAY_P2P_RESERVATION_PEERS={}": ["settings.RELAY_P2P_RESERVATION_PEERS: it is empty"],
    "metrics.existingSecret=metrics,settings.RELAY_METRICS_TOKEN_FILE=": ["RELAY_METRICS_TOKEN_FILE: it is empty"],
    "tls.domains={relay.example},service.type=NodePort,service.nodePort=30080": ["service.nodePort", "tls.allowPlain"],
    "auth.existingSecret=tokens": ["auth.enabled: the relay would be open"],
    "auth.enabled=true,auth.jwks.url=http://id.example": ["auth.jwks.url: keys must come over TLS", "auth.audience"],
    f"{KEYS},auth.jwks.url=https://id.example,auth.secondary=true": ["one source", "no secret to replace"],
    f"{KEYS},auth.jwks.keys[0].d=AA,auth.jwks.keys[0].true=AA": ["list public keys only", 'write them as "y"'],
    "settings.RELAY_AUTH_SECRET=a,settings.RELAY_WEB_PUSH_KEY=b": ["auth.existingSecret", "webPush.existingSecret"],
    "webPush.contact=you@relay.example,mailbox.enabled=false": ["write it like mailto:", "mailbox.enabled=true"],
}


def check_refused(values: str, words: list[str], option: str = "--set") -> None:
    for program in helm.PROGRAMS:
        message = helm.fail(program, "template", helm.RELEASE, CHART, option, values)
        missing = [word for word in words if word not in message]
        assert not missing, f"{program} does not say {missing}, but: {message}"


@pytest.mark.parametrize("values", REFUSED)
def test_values_are_refused(values):
    check_refused(values, REFUSED[values])


def test_mistakes_are_reported_together():
    values = "settings.RELAY_NODE_ID=a,settings.RELAY_DATA_DIR=/srv,httpRoute.enabled=true"
    check_refused(values, ["RELAY_NODE_ID", "RELAY_DATA_DIR", "httpRoute.parentRefs"])


def test_a_tag_that_is_a_number_is_refused():
    """YAML reads an unquoted 1.10 as 1.1, which is another image."""
    check_refused("image.tag=1.10", ["tag", "string"], "--set-json")
