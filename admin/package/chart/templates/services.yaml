apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  selector: {app: {{ .Release.Name }}}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
# Headless service for peer discovery, including pods that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: {{ .Release.Name }}}
  ports:
    - {name: redis, port: 19000}
    - {name: peer, port: 29000}
    - {name: http, port: 39000}
