{{- include "waystation.eachGroup" (dict "root" . "template" "waystation.autoscaler") }}

{{- define "waystation.autoscaler" }}
{{- with .Values.autoscaling }}
{{- if .enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  {{- include "waystation.metadata" (dict "root" $ "name" (include "waystation.groupName" $)) | nindent 2 }}
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: StatefulSet
    name: {{ include "waystation.groupName" $ }}
  minReplicas: {{ int .minReplicas }}
  maxReplicas: {{ int .maxReplicas }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: {{ int .targetCPUUtilizationPercentage }}}
  behavior:
    {{- if .scaleDown }}
    # Clients of a removed node reconnect to the others, so nodes go one at a time.
    scaleDown: {selectPolicy: Max, policies: [{type: Pods, value: 1, periodSeconds: 300}]}
    {{- else }}
    # Blobs of a node that is removed could stay on its claim.
    scaleDown: {selectPolicy: Disabled}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
