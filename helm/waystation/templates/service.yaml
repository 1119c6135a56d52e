{{- $tls := include "waystation.tls" . | fromYaml -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "waystation.metadata" (dict "root" . "component" "clients" "annotations" .Values.service.annotations) | nindent 2 }}
spec:
  {{- include "waystation.exposed" (dict "root" . "service" .Values.service) | nindent 2 }}
  selector:
    {{- include "waystation.selectorLabels" . | nindent 4 }}
  ports:
    {{- if $tls.listsPlain }}
    {{- include "waystation.plainPort" . | nindent 4 }}
      {{- if and .Values.service.nodePort (ne .Values.service.type "ClusterIP") }}
      nodePort: {{ int .Values.service.nodePort }}
      {{- end }}
    {{- end }}
    {{- if $tls.enabled }}
    - name: tls
      port: {{ int $tls.port }}
      targetPort: tls
      {{- if and $tls.nodePort (ne .Values.service.type "ClusterIP") }}
      nodePort: {{ int $tls.nodePort }}
      {{- end }}
    {{- end }}
    {{- with .Values.p2p }}
    {{- /* With one peer id, any node serves any peer. */}}
    {{- if and .enabled .existingSecret (not .service.enabled) }}
    - name: p2p
      port: {{ int .service.port }}
      targetPort: p2p
    {{- end }}
    {{- end }}
