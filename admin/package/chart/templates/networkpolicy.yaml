{{- include "codis.complete" . }}
{{- $name := .Values.fullnameOverride }}
{{- if .Values.networkPolicy.enabled }}
{{- $own := printf "{matchExpressions: [{key: app, operator: In, values: [%q, %[1]s-guard, %[1]s-job]}]}" $name }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ toYaml $name }}
spec:
  podSelector: {{ $own }}
  policyTypes: [Ingress]
  ingress:
    - from: [{podSelector: {{ $own }}}] # on any port, because the servers connect back to a restore
    - from: {{ toJson .Values.networkPolicy.clients }}
      ports: [{port: 19000}]
    - from: {{ toJson .Values.networkPolicy.monitoring }}
      ports: [{port: 39000}]
{{- end }}
