# A pod's readiness controls both its Service and this budget, so the nodes are ready whenever they can serve clients.
# The guard is ready only while any node may go down. Otherwise it uses up the budget, which blocks evictions.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow # or the unready guard could block the drain of the machine that it waits for
  selector:
    matchExpressions:
      - {key: app, operator: In, values: [{{ .Release.Name }}, {{ .Release.Name }}-guard]}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-guard
spec:
  replicas: 1
  strategy: {type: Recreate} # a second ready guard would permit a second eviction
  selector:
    matchLabels: {app: {{ .Release.Name }}-guard}
  template:
    metadata:
      labels: {app: {{ .Release.Name }}-guard}
    spec:
      terminationGracePeriodSeconds: 1
      {{- include "codis.pod" . | nindent 6 }}
      containers:
        - name: guard
          command: [tini, --, sleep, infinity]
          {{- include "codis.container" . | nindent 10 }}
            - {name: CODIS_ADDR, value: "{{ .Release.Name }}:6379"}
          readinessProbe:
            exec:
              command: [sh, -c, 'CODIS_PASSWORD=$(cat /secret/password) exec codis node ok-to-stop --timeout 3s']
            periodSeconds: 2
            timeoutSeconds: 6
            failureThreshold: 1
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 128Mi}
          volumeMounts:
            {{- include "codis.mounts" . | nindent 12 }}
            - {name: secret, mountPath: /secret, readOnly: true}
      volumes:
        {{- include "codis.volumes" . | nindent 8 }}
        - name: secret # unlike a variable, a file follows a change of the password
          secret: {secretName: {{ include "codis.secret" . }}, items: [{key: password, path: password}]}
