"""The fields of custom resources that the chart uses, for want of schemas that can be fetched.

By the API references of the Prometheus operator (monitoring.coreos.com/v1) and the Gateway API
(gateway.networking.k8s.io/v1).
"""

from typing import Any

import jsonschema

TEXT = {"type": "string"}
TEXTS = {"type": "array", "items": TEXT}
LABELS = {"type": "object", "additionalProperties": TEXT}
DURATION = {"type": "string", "pattern": "^(0|([0-9]+(ms|[smhdwy]))+)$"}


def fields(*required: str, **properties: Any) -> dict[str, Any]:
    return {"type": "object", "properties": properties, "required": list(required), "additionalProperties": False}


def items(schema: dict[str, Any]) -> dict[str, Any]:
    return {"type": "array", "items": schema, "minItems": 1}


RELABELING = fields(
    sourceLabels=TEXTS,
    separator=TEXT,
    targetLabel=TEXT,
    regex=TEXT,
    replacement=TEXT,
    action=TEXT,
    modulus={"type": "integer"},
)
ENDPOINT = fields(
    port=TEXT,
    interval=DURATION,
    scrapeTimeout=DURATION,
    authorization=fields(type=TEXT, credentials=fields("key", name=TEXT, key=TEXT)),
    relabelings=items(RELABELING),
    metricRelabelings=items(RELABELING),
)
RULE = fields(
    "expr",
    alert=TEXT,
    record=TEXT,
    expr={"type": ["string", "integer"]},
    keep_firing_for=DURATION,
    labels=LABELS,
    annotations=LABELS,
    **{"for": DURATION},
)
SPECIFICATIONS = {
    "ServiceMonitor": fields(
        "endpoints",
        "selector",
        jobLabel=TEXT,
        selector=fields(matchLabels=LABELS),
        namespaceSelector=fields(matchNames=TEXTS),
        endpoints=items(ENDPOINT),
    ),
    "PrometheusRule": fields(groups=items(fields("name", name=TEXT, interval=DURATION, rules=items(RULE)))),
    "HTTPRoute": fields(
        parentRefs=items(fields("name", name=TEXT, namespace=TEXT, sectionName=TEXT)),
        hostnames=TEXTS,
        rules=items(
            fields(
                matches=items(fields(path=fields(type={"enum": ["Exact", "PathPrefix"]}, value=TEXT))),
                timeouts=fields(request=DURATION, backendRequest=DURATION),
                backendRefs=items(fields("name", name=TEXT, port={"type": "integer"})),
            )
        ),
    ),
    # Of a set of values for tests, not of the chart.
    "Certificate": {},
}


def custom_resource_errors(item: dict[str, Any]) -> list[str] | None:
    """The errors in a custom resource; `None` if it is none."""
    if item["kind"] not in SPECIFICATIONS:
        return None
    found = jsonschema.Draft202012Validator(SPECIFICATIONS[item["kind"]]).iter_errors(item["spec"])
    return [f"spec.{'.'.join(map(str, error.path))}: {error.message}" for error in found]
