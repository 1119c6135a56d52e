{{/* Admission by tokens. */}}

{{/* The values of `auth` as YAML, with what follows from them. */}}
{{- define "waystation.auth" -}}
{{- $auth := .Values.auth -}}
{{- $jwks := $auth.jwks -}}
enabled: {{ toJson $auth.enabled }}
hasSecret: {{ or (not (empty $auth.existingSecret)) (not (or $auth.discovery $jwks.url $jwks.keys)) }}
existingSecret: {{ quote $auth.existingSecret }}
secondary: {{ toJson $auth.secondary }}
url: {{ $jwks.url | default "" | quote }}
keys: {{ toJson $jwks.keys }}
discovery: {{ toJson $auth.discovery }}
{{- range list "issuer" "audience" "audienceClaim" "httpNetworks" }}
{{ . }}: {{ get $auth . | default "" | include "waystation.text" | quote }}
{{- end }}
{{- $issuers := regexSplit " *, *" ($auth.issuer | default "" | include "waystation.text") -1 | compact }}
hasSeveralIssuers: {{ gt (len $issuers) 1 }}
{{- /* A JWK Set has the keys of the first issuer. */}}
{{- $discoverable := list }}
{{- range $index, $issuer := $issuers }}
{{- if and (regexMatch "^https?://" $issuer) (or $index (not (or $jwks.url $jwks.keys))) }}
{{- $discoverable = append $discoverable $issuer }}
{{- end }}
{{- end }}
discoverable: {{ toJson $discoverable }}
services: {{ $auth.services | default list | toJson }}
{{- end -}}

{{- define "waystation.check.auth" -}}
{{- with include "waystation.auth" . | fromYaml }}
{{- if and (not .enabled) (or .existingSecret .secondary .url .keys .discovery .issuer .audience .audienceClaim .httpNetworks (without .services "none")) }}
- auth.enabled: the relay would be open to everybody; set it to true, or remove the other values of auth
{{- end }}
{{- if and (has "none" .services) (or .enabled (without .services "none")) }}
- auth.services: none admits everybody; remove it, or remove auth.enabled and the other values of auth
{{- end }}
{{- if and .secondary (not .hasSecret) }}
- auth.secondary: there is no secret to replace; remove it, or set auth.existingSecret
{{- end }}
{{- if and .url .keys }}
- auth.jwks.url: public keys come from one source; remove it or auth.jwks.keys
{{- end }}
{{- $allowed := ternary `^(https://|http://(localhost|127[.0-9]+|\[::1\])([:/]|$))` "^https?://" (empty .httpNetworks) }}
{{- if and .url (not (regexMatch $allowed .url)) }}
- auth.jwks.url: keys must come over TLS; write it like https://id.example/jwks.json, or set auth.httpNetworks
{{- end }}
{{- if .discovery }}
{{- if not (or .discoverable .url .keys) }}
- auth.issuer: discovery needs the provider's URL; write it like https://id.example
{{- end }}
{{- range .discoverable }}
{{- if not (regexMatch $allowed .) }}
- auth.issuer: the keys of {{ . }} must come over TLS; use https://, or set auth.httpNetworks
{{- end }}
{{- end }}
{{- else if and .discoverable (not .hasSecret) }}
- auth.discovery: auth.jwks has the keys of the first issuer only; set it to true, or remove the other issuers
{{- end }}
{{- if and (or .discovery .url .keys .audienceClaim) (not .audience) }}
- auth.audience: a provider signs tokens for other applications too; set it to the `aud` of yours
{{- end }}
{{- range $index, $key := .keys }}
{{- if or $key.d $key.k }}
- auth.jwks.keys[{{ $index }}]: this key is secret, and would be in a ConfigMap; list public keys only
{{- end }}
{{- if or (hasKey $key "true") (hasKey $key "false") }}
- auth.jwks.keys[{{ $index }}]: YAML reads the names y and n as true and false; write them as "y" and "n"
{{- end }}
{{- end }}
{{- end }}
{{- end -}}
