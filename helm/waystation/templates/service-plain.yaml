{{- $tls := include "waystation.tls" . | fromYaml -}}
{{- if and $tls.servesPlain (not $tls.listsPlain) }}
# An Ingress or a gateway needs the port without TLS, which the public Service for clients leaves out.
apiVersion: v1
kind: Service
metadata:
  {{- include "waystation.metadata" (dict "root" . "name" $tls.plainService "component" "proxies") | nindent 2 }}
spec:
  {{- include "waystation.exposed" (dict "root" . "service" (dict "type" "ClusterIP")) | nindent 2 }}
  selector:
    {{- include "waystation.selectorLabels" . | nindent 4 }}
  ports:
    {{- include "waystation.plainPort" . | nindent 4 }}
{{- end }}
