{{- include "codis.complete" . }}
{{- $name := .Values.fullnameOverride -}}
# A pod's readiness controls both its Service and this budget, so the nodes are ready whenever they can serve clients.
# The guard is ready only while any node may go down. Otherwise it uses up the budget, which blocks evictions.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ toYaml $name }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow # or the unready guard could block the drain of the machine that it waits for
  selector:
    matchExpressions:
      - {key: app, operator: In, values: [{{ toYaml $name }}, {{ $name }}-guard]}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-guard
spec:
  replicas: 1
  strategy: {type: Recreate} # a second ready guard would permit a second eviction
  selector:
    matchLabels: {app: {{ $name }}-guard}
  template:
    metadata:
      labels: {app: {{ $name }}-guard}
    spec:
      terminationGracePeriodSeconds: 1
      {{- include "codis.pod" . | nindent 6 }}
      containers:
        - name: guard
          command: [tini, --, sleep, infinity]
          {{- include "codis.container" . | nindent 10 }}
            - {name: CODIS_ADDR, value: "{{ $name }}:6379"}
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
          secret: {secretName: {{ include "codis.secret" . | toYaml }}, items: [{key: password, path: password}]}
