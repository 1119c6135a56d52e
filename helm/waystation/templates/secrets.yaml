{{- /*
Secrets that nobody gave. They are hooks, so that they belong to no revision, and a rollback cannot bring back a secret that
was replaced. Helm deletes a hook's object before it creates it, whatever its resource policy says, so a Secret that exists
is never rendered. The check `liveSecrets` asks the operator for a key that it lacks.
*/ -}}
{{- range include "waystation.secrets" . | fromYaml }}
{{- if and .generated (include "waystation.seesCluster" $) (not (lookup "v1" "Secret" $.Release.Namespace .name)) }}
{{- $annotations := dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/resource-policy" "keep" }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "waystation.metadata" (dict "root" $ "name" .name "annotations" $annotations) | nindent 2 }}
type: Opaque
data:
  {{- range .keys }}
  {{ . }}: {{ randAlphaNum 48 | b64enc | quote }}
  {{- end }}
{{- end }}
{{- end }}
