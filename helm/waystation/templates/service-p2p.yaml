{{- /*
One Service for each pod, for nodes that each have a peer id of their own. Other ports for which each pod needs an address of
its own belong here too.
*/ -}}
{{- include "waystation.eachGroup" (dict "root" . "template" "waystation.p2pServices") }}

{{- define "waystation.p2pServices" }}
{{- $service := .Values.p2p.service -}}
{{- $tls := include "waystation.tls" . | fromYaml -}}
{{- if and .Values.p2p.enabled $service.enabled }}
{{- range $index, $pod := include "waystation.pods" . | fromJsonArray }}
{{- $annotations := $service.annotations | toJson | replace "$(POD_NAME)" $pod }}
{{- $annotations = $annotations | replace "$(POD_INDEX)" (toString $index) | fromJson }}
{{- $name := printf "%s-p2p-%d" (include "waystation.groupName" $) $index }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "waystation.metadata" (dict "root" $ "name" $name "component" "p2p" "annotations" $annotations) | nindent 2 }}
spec:
  {{- include "waystation.exposed" (dict "root" $ "service" $service) | nindent 2 }}
  selector:
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    {{- range $name, $protocol := ternary (dict "p2p" "TCP" "p2p-quic" "UDP") (dict "p2p" "TCP") $service.quic }}
    - name: {{ $name }}
      port: {{ int $service.port }}
      targetPort: 4001
      protocol: {{ $protocol }}
      {{- if $service.firstNodePort }}
      nodePort: {{ add (int $service.firstNodePort) $index }}
      {{- end }}
    {{- end }}
    {{- if $tls.enabled }}
    - {name: tls, port: {{ int $tls.port }}, targetPort: tls, protocol: TCP}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
