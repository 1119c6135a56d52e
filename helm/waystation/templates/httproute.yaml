{{- with .Values.httpRoute }}
{{- if .enabled }}
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  {{- include "waystation.metadata" (dict "root" $ "annotations" .annotations) | nindent 2 }}
spec:
  parentRefs:
    {{- toYaml .parentRefs | nindent 4 }}
  {{- with .hostnames }}
  hostnames: {{ toJson . }}
  {{- end }}
  rules:
    # Mailbox clients use any path.
    - matches:
        - path: {type: PathPrefix, value: /}
      {{- with .timeouts }}
      timeouts: {{ toJson . }}
      {{- end }}
      backendRefs:
        - name: {{ (include "waystation.tls" $ | fromYaml).plainService }}
          port: {{ int $.Values.service.port }}
{{- end }}
{{- end }}
