{{- include "codis.complete" . }}
{{- $name := .Values.fullnameOverride -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ toYaml $name }}
spec:
  selector: {app: {{ toYaml $name }}}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
# Headless service for peer discovery, including pods that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: {{ toYaml $name }}}
  ports:
    - {name: redis, port: 19000}
    - {name: peer, port: 29000}
    - {name: http, port: 39000}
