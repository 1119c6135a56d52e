{{/* Checks against what is in the cluster. They find nothing wrong where Helm cannot look, as in `helm template`. */}}

{{- define "waystation.liveStatefulSet" -}}
{{- lookup "apps/v1" "StatefulSet" .Release.Namespace (include "waystation.groupName" .) | toJson -}}
{{- end -}}

{{/* The StatefulSets of this release's nodes, as a JSON list. `fullname` is the part of a name without the database. */}}
{{- define "waystation.liveGroups" -}}
{{- $groups := list }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $release := get (.metadata.annotations | default dict) "meta.helm.sh/release-name" }}
{{- $labels := .metadata.labels | default dict }}
{{- if and (eq $release $.Release.Name) (hasPrefix (print $.Chart.Name "-") (get $labels "helm.sh/chart")) }}
{{- $database := get $labels (include "waystation.databaseLabel" $) }}
{{- $fullname := trimSuffix (print "-" $database) .metadata.name }}
{{- $groups = append $groups (dict "name" .metadata.name "fullname" $fullname "database" $database "replicas" .spec.replicas) }}
{{- end }}
{{- end }}
{{- toJson $groups -}}
{{- end -}}

{{/* Not empty if this pod takes clients. */}}
{{- define "waystation.podIsReady" -}}
{{- range (.status | default dict).conditions }}{{ if and (eq .type "Ready") (eq .status "True") }}true{{ end }}{{ end -}}
{{- end -}}

{{/* Not empty where Helm can look, because a list has a kind even if it is empty. */}}
{{- define "waystation.seesCluster" -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}true{{ end -}}
{{- end -}}

{{/*
The chart generates a Secret only as a whole, and only if no node uses it yet: with a new value, the nodes that restart would
refuse the others. With extraObjects, any other Secret may still come.
*/}}
{{- define "waystation.check.liveSecrets" -}}
{{- if include "waystation.seesCluster" . }}
{{- $volumes := include "waystation.liveStatefulSet" . | fromJson | dig "spec" "template" "spec" "volumes" list | toJson }}
{{- range $value, $secret := include "waystation.secrets" . | fromYaml }}
{{- $live := lookup "v1" "Secret" $.Release.Namespace $secret.name }}
{{- $where := printf "--namespace %s %s" $.Release.Namespace $secret.name }}
{{- $create := print "kubectl create secret generic " $where }}
{{- $missing := list }}
{{- range $secret.keys }}
{{- $create = printf "%s --from-file=%s=FILE" $create . }}
{{- /* An empty secondary secret or list of roles admits nobody, which an operator may mean. */}}
{{- $mayBeEmpty := regexMatch "-secondary-|^admin-roles$" . }}
{{- $data := $live.data | default dict }}
{{- if not (or (get $data .) (and $mayBeEmpty (hasKey $data .))) }}{{ $missing = append $missing . }}{{ end }}
{{- end }}
{{- if and $secret.generated $live }}
{{- range $missing }}
- {{ ternary (print (trimSuffix "existingSecret" $value) "secondary") $value (contains "-secondary-" .) }}: the Secret {{ $secret.name }} has no {{ . }}; add it:
  new=$(openssl rand -hex 24) && kubectl patch secret {{ $where }} --patch "{\"stringData\": {\"{{ . }}\": \"$new\"}}"
{{- end }}
{{- else if $secret.generated }}
{{- if contains (printf "\"name\":%q" $secret.name) $volumes }}
- {{ $value }}: the nodes use the Secret {{ $secret.name }}, which is gone; create it again, with its old values if you have them:
  {{ $create }}
{{- end }}
{{- else if and $missing (not $.Values.extraObjects) }}
{{- if $live }}
- {{ $value }}: the Secret {{ $secret.name }} has no {{ join ", " $missing }}; add it
{{- else }}
- {{ $value }}: there is no Secret {{ $secret.name }}; create it first:
  {{ $create }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}

{{/*
Helm forgets the `--set` options of an earlier upgrade. A node that has lost its key for tokens refuses to start, but only if
its volume or another node remembers that tokens were required. What `envFrom` brings cannot be seen here.
*/}}
{{- define "waystation.check.liveAuth" -}}
{{- $key := "\"(RELAY_AUTH_SECRET|RELAY_AUTH_SECRET_FILE|RELAY_AUTH_JWKS|RELAY_AUTH_ISSUER)\"" }}
{{- $live := include "waystation.liveStatefulSet" . | fromJson | dig "spec" "template" "spec" "containers" list | toJson }}
{{- $wanted := list (include "waystation.env" . | fromYamlArray) .Values.merge | toJson }}
{{- if and (regexMatch $key $live) (not (regexMatch (print $key "|\"envFrom\"") $wanted)) (not (has "none" (.Values.auth.services | default list))) }}
- auth.enabled: the nodes require tokens, and these values would admit everybody; set it to true, or set auth.services={none}
{{- end }}
{{- end -}}

{{/* A StatefulSet refuses other claims and another selector, without saying which value asks for them. */}}
{{- define "waystation.check.liveClaims" -}}
{{- $live := include "waystation.liveStatefulSet" . | fromJson -}}
{{- if $live }}
{{- $wanted := .Values.persistence -}}
{{- $cure := "an upgrade cannot change it; see \"Enlarge volumes\" in the chart's README" -}}
{{- $claims := list -}}
{{- range $live.spec.volumeClaimTemplates }}{{ if eq .metadata.name "data" }}{{ $claims = list . }}{{ end }}{{ end -}}
{{- if ne (empty $claims) (not $wanted.enabled) }}
- persistence.enabled: {{ $cure }}
{{- else if $claims }}
{{- $claim := (first $claims).spec -}}
{{- if ne (include "waystation.bytes" $claim.resources.requests.storage) (include "waystation.bytes" $wanted.size) }}
- persistence.size: it is {{ $claim.resources.requests.storage }}, and {{ $cure }}
{{- end }}
{{- $class := ternary ($claim.storageClassName | default "-") "" (hasKey $claim "storageClassName") }}
{{- if ne $class $wanted.storageClass }}
- persistence.storageClass: it is {{ $class | default "unset" }}, and {{ $cure }}
{{- end }}
{{- if ne (toJson $claim.accessModes) (toJson $wanted.accessModes) }}
- persistence.accessModes: {{ $cure }}
{{- end }}
{{- end }}
{{- if ne (get $live.spec.selector.matchLabels "app.kubernetes.io/name") (include "waystation.name" .) }}
- nameOverride: an upgrade cannot change it; set it to {{ get $live.spec.selector.matchLabels "app.kubernetes.io/name" }}
{{- end }}
{{- end }}
{{- end -}}

{{/* Under another name, nodes would begin with new claims, and leave their data on the old ones. */}}
{{- define "waystation.check.liveName" -}}
{{- range include "waystation.liveGroups" . | fromJsonArray }}
{{- if ne .fullname (include "waystation.fullname" $) }}
- fullnameOverride: an upgrade cannot rename nodes, because their data would stay behind; set it to {{ .fullname }}
{{- end }}
{{- end }}
{{- end -}}

{{/*
While no node runs, as after `helm uninstall`, only their claims tell how many there were. A claim does not show whether its
node was emptied.
*/}}
{{- define "waystation.check.liveStoppedNodes" -}}
{{- $name := include "waystation.fullname" . }}
{{- $wanted := include "waystation.fewestNodes" . | int }}
{{- $replicas := include "waystation.liveStatefulSet" . | fromJson | dig "spec" "replicas" 0 | int }}
{{- $isOrphaned := and .Release.IsUpgrade (not (include "waystation.liveStatefulSet" . | fromJson)) }}
{{- if and $wanted .Values.persistence.enabled (not (or $replicas $isOrphaned .Values.leaveBlobsBehind (include "waystation.usesPostgres" .))) }}
{{- $left := list }}
{{- $needed := 0 }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- $index := trimPrefix (printf "data-%s-" $name) .metadata.name }}
{{- if and (ne $index .metadata.name) (regexMatch "^[0-9]+$" $index) (ge (int $index) $wanted) (not .metadata.deletionTimestamp) }}
{{- $left = append $left .metadata.name }}
{{- $needed = max $needed (add1 $index) }}
{{- end }}
{{- end }}
{{- if $left }}
- {{ ternary "autoscaling.minReplicas" "replicaCount" .Values.autoscaling.enabled }}: no node would serve the blobs in {{ join ", " $left }}; set it to {{ $needed }}, or delete the claims of nodes that were emptied:
  kubectl delete pvc --namespace {{ .Release.Namespace }} {{ join " " $left }}
{{- end }}
{{- end }}
{{- end -}}

{{/* Helm 3 merges the ports of a Service by their numbers alone, and would lose TCP or UDP without a word. */}}
{{- define "waystation.check.livePorts" -}}
{{- if hasPrefix "v3." .Capabilities.HelmVersion.Version }}
{{- $p2p := .Values.p2p.service -}}
{{- if and .Values.p2p.enabled $p2p.enabled }}
{{- $ports := list (printf "%d/TCP" (int $p2p.port)) }}
{{- if $p2p.quic }}{{ $ports = append $ports (printf "%d/UDP" (int $p2p.port)) }}{{ end }}
{{- $tls := include "waystation.tls" . | fromYaml }}
{{- if $tls.enabled }}{{ $ports = append $ports (printf "%d/TCP" (int $tls.port)) }}{{ end }}
{{- include "waystation.check.portsOf" (dict "root" . "component" "p2p" "name" (print (include "waystation.groupName" .) "-p2p-0") "ports" $ports) }}
{{- end }}
{{- $turn := .Values.turn.service -}}
{{- if and .Values.turn.enabled $turn.enabled }}
{{- $ports := list }}
{{- range include "waystation.turnPorts" . | fromYamlArray }}
{{- if or (eq .protocol "UDP") $turn.tcp }}{{ $ports = append $ports (printf "%d/%s" (int .port) .protocol) }}{{ end }}
{{- end }}
{{- include "waystation.check.portsOf" (dict "root" . "component" "turn" "name" (print (include "waystation.fullname" .) "-turn") "ports" $ports) }}
{{- end }}
{{- end }}
{{- end -}}

{{/* Takes root, the component and the name of a Service, and the ports that it is to have. */}}
{{- define "waystation.check.portsOf" -}}
{{- $namespace := .root.Release.Namespace -}}
{{- $live := lookup "v1" "Service" $namespace .name }}
{{- $ports := list }}
{{- range ($live.spec | default dict).ports }}{{ $ports = append $ports (printf "%d/%s" (int .port) .protocol) }}{{ end }}
{{- if and $live (ne (sortAlpha $ports | toJson) (sortAlpha .ports | toJson)) }}
{{- $selector := printf "app.kubernetes.io/instance=%s,app.kubernetes.io/component=%s" .root.Release.Name .component }}
- {{ .component }}.service: Helm 3 cannot change ports that are there for TCP and UDP; delete the Services first:
  kubectl delete service --namespace {{ $namespace }} --selector {{ $selector }}
{{- end }}
{{- end -}}
