{{- with .Values.ingress }}
{{- if .enabled }}
{{- $annotations := deepCopy (.annotations | default dict) }}
{{- $accessLog := "nginx.ingress.kubernetes.io/enable-access-log" }}
{{- /* Browsers send their token in the URL, which ingress-nginx logs by default. */}}
{{- if and (include "waystation.auth" $ | fromYaml).enabled (not (hasKey $annotations $accessLog)) }}
{{- $_ := set $annotations $accessLog "false" }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "waystation.metadata" (dict "root" $ "annotations" $annotations) | nindent 2 }}
spec:
  {{- with .className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with .tls }}
  tls: {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    {{- range .hosts | default (list "") }}
    - http:
        paths:
          # Mailbox clients use any path.
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ (include "waystation.tls" $ | fromYaml).plainService }}
                port: {name: http}
      {{- with . }}
      host: {{ . | quote }}
      {{- end }}
    {{- end }}
{{- end }}
{{- end }}
