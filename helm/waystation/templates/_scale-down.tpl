{{/* Nodes that evacuate themselves when their StatefulSet is scaled down. */}}

{{/* The seconds that a new pod of the group has for its evacuation. Empty if it makes none. */}}
{{- define "waystation.evacuates" -}}
{{- if not (include "waystation.usesPostgres" .) }}{{ int .Values.evacuationTimeoutSeconds | default "" }}{{ end -}}
{{- end -}}

{{/* Pods that were started with a timeout of 0 do not evacuate themselves. An operator's evacuation leaves them unready. */}}
{{- define "waystation.check.liveNodes" -}}
{{- $live := include "waystation.liveStatefulSet" . | fromJson -}}
{{- $wanted := int .Values.replicaCount -}}
{{- if and $live $wanted (not .Values.autoscaling.enabled) (not .Values.leaveBlobsBehind) }}
{{- $pod := $live.spec.template.spec }}
{{- $evacuates := and (contains "RELAY_KUBERNETES_ACCOUNT_DIR" (toJson $pod)) (int .Values.evacuationTimeoutSeconds) }}
{{- $serving := min $live.spec.replicas (dig "status" "readyReplicas" 0 $live) }}
{{- if and (gt $serving $wanted) (not $evacuates) (not (include "waystation.podUsesPostgres" $pod)) }}
- replicaCount: {{ $serving }} nodes serve, and they do not evacuate themselves; first upgrade with that number and with evacuationTimeoutSeconds above 0, or see "Remove nodes" in the chart's README
{{- end }}
{{- end }}
{{- end -}}
