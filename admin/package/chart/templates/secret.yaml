{{- include "codis.complete" . }}
{{- $name := .Values.fullnameOverride }}
{{- if not .Values.existingSecret }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
{{- range list "secret" "password" "admin-password" }}
{{- $_ := set $data . (get $data . | default (randAlphaNum 40 | b64enc)) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ toYaml $name }}
  annotations: {helm.sh/resource-policy: keep} # like the volumes, which need it
data: {{ toJson $data }}
{{- end }}
