{{- /*
Secrets that nobody gave. They are hooks, so that they belong to no revision, and a rollback cannot bring back a secret that
was replaced. Helm replaces a hook as a whole, so one is rendered only if a key is missing, and with all that it has now.
*/ -}}
{{- range include "waystation.secrets" . | fromYaml }}
{{- if and .generated (include "waystation.seesCluster" $) }}
{{- $live := lookup "v1" "Secret" $.Release.Namespace .name }}
{{- $missing := dict }}
{{- range .keys }}{{ if not (dig "data" . "" $live) }}{{ $_ := set $missing . (randAlphaNum 48 | b64enc) }}{{ end }}{{ end }}
{{- if $missing }}
{{- $annotations := dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/resource-policy" "keep" }}
{{- $_ := merge $annotations (dig "metadata" "annotations" dict $live) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "waystation.metadata" (dict "root" $ "name" .name "annotations" $annotations "labels" (dig "metadata" "labels" dict $live)) | nindent 2 }}
type: Opaque
data: {{ merge $missing (dig "data" dict $live) | toJson }}
{{- end }}
{{- end }}
{{- end }}
