{{- if .Values.networkPolicy.enabled }}
{{- $own := printf "{matchExpressions: [{key: app, operator: In, values: [%s, %[1]s-guard, %[1]s-job]}]}" .Release.Name }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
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
