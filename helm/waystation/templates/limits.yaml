{{- /* The pods have no checksum of this file, because `waystation admin reload` applies it without a restart. */ -}}
{{- with .Values.limits }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "waystation.metadata" (dict "root" $ "suffix" "-limits") | nindent 2 }}
data:
  limits.toml: |
    {{- range $name, $value := . }}
    {{ $name }} = {{ include "waystation.text" $value | quote }}
    {{- end }}
{{- end }}
