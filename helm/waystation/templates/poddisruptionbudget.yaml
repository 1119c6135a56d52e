{{- $nodes := 0 -}}
{{- range include "waystation.groups" . | fromYamlArray }}{{ $nodes = add $nodes .most }}{{ end -}}
{{- if and .Values.podDisruptionBudget.enabled (gt $nodes 1) }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "waystation.metadata" (dict "root" .) | nindent 2 }}
spec:
  maxUnavailable: {{ .Values.podDisruptionBudget.maxUnavailable }}
  # A pod that cannot start does not keep its machine from being emptied.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "waystation.selectorLabels" . | nindent 6 }}
{{- end }}
