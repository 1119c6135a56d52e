{{- /* Secrets that nobody gave. They are made once, and outlive the release as the volume claims do. */ -}}
{{- range include "waystation.secrets" . | fromYaml }}
{{- if and .generated (include "waystation.seesCluster" $) }}
{{- $live := lookup "v1" "Secret" $.Release.Namespace .name }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "waystation.metadata" (dict "root" $ "name" .name "annotations" (dict "helm.sh/resource-policy" "keep")) | nindent 2 }}
type: Opaque
data:
  {{- range .keys }}
  {{ . }}: {{ get ($live.data | default dict) . | default (randAlphaNum 48 | b64enc) }}
  {{- end }}
{{- end }}
{{- end }}
