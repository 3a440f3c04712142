{{- include "codis.complete" . }}
{{- $name := .Values.fullnameOverride }}
{{- $secret := include "codis.secret" . | toYaml }}
{{- $scheme := ternary "HTTP" "HTTPS" (empty .Values.tls.secretName) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ toYaml $name }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.nodes }}
  minReadySeconds: 30 # lets replicas catch up before a rolling update takes the next pod out of the Service
  podManagementPolicy: Parallel # after an outage no node is ready until there is a quorum
  selector:
    matchLabels: {app: {{ toYaml $name }}}
  template:
    metadata:
      labels: {app: {{ toYaml $name }}}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      terminationGracePeriodSeconds: 86730 # the limits of preStop, and the node's own shutdown
      {{- include "codis.pod" . | nindent 6 }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: {{ toYaml $name }}}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.zoneSpread }}
          labelSelector:
            matchLabels: {app: {{ toYaml $name }}}
      containers:
        - name: codis
          command: [tini, --, sh, -c]
          args:
            - |
              while [ -e /maintenance/$CODIS_ID ]; do sleep 1; done
              CODIS_PASSWORD=$CLIENT_PASSWORD exec codis start --servers {{ .Values.serversPerNode }} --rejoin --admin-password-file /secret/admin-password
          {{- include "codis.container" . | nindent 10 }}
            - {name: CODIS_ID, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            # Kubernetes 1.35 and newer copy this label from the machine.
            - {name: CODIS_ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
            - {name: CLIENT_PASSWORD, valueFrom: {secretKeyRef: {name: {{ $secret }}, key: password}}}
            # Set only during a change of passwords. See codis docs rotation.
            - {name: CODIS_OLD_PASSWORD, valueFrom: {secretKeyRef: {name: {{ $secret }}, key: old-password, optional: true}}}
            - {name: CODIS_OLD_ADMIN_PASSWORD, valueFrom: {secretKeyRef: {name: {{ $secret }}, key: old-admin-password, optional: true}}}
            # The CLI uses these three in kubectl exec and preStop.
            - {name: CODIS_ADDR, value: "[$(POD_IP)]:19000"}
            {{- include "codis.admin" . | nindent 12 }}
            # A pod's IP address changes, so the cluster knows nodes and servers by names that are valid in every namespace.
            - {name: CODIS_ADVERTISE_ADDR, value: "$(CODIS_ID).{{ include "codis.domain" . }}:19000"}
            - {name: CODIS_ADVERTISE_PEER_ADDR, value: "$(CODIS_ID).{{ include "codis.domain" . }}:29000"}
            - {name: CODIS_ADVERTISE_HTTP_ADDR, value: "$(CODIS_ID).{{ include "codis.domain" . }}:39000"}
            # The first three pods bootstrap the cluster together. A pod that loses its volume rejoins.
            - {name: CODIS_BOOTSTRAP_EXPECT, value: "3"}
            - {name: CODIS_JOIN, value: "{{ include "codis.firstNodes" . }}"}
            - {name: CODIS_DIR, value: /data}
            - {name: CODIS_SECRET_FILE, value: /secret/secret}
            {{- if .Values.tls.secretName }}
            - {name: CODIS_TLS_ADDR, value: $(CODIS_ADDR)}
            - {name: CODIS_TLS_HTTP, value: "yes"}
            - {name: CODIS_TLS_AUTH_CLIENTS, value: "no"}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: redis, containerPort: 19000}
            - {name: peer, containerPort: 29000}
            - {name: http, containerPort: 39000}
          startupProbe: # suspends the liveness probe during maintenance
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            failureThreshold: 43200
          readinessProbe: # a new pod also needs its servers, so a rolling update stops if they crash
            httpGet: {path: "/readyz?servers", port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 1
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 30
          lifecycle:
            preStop: # rolling updates ignore the disruption budget, but wait for this hook
              exec:
                command: [codis, pod, stop, --wait, --timeout=20s, --delay=5s]
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            {{- include "codis.mounts" . | nindent 12 }}
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /secret, readOnly: true}
            - {name: maintenance, mountPath: /maintenance, readOnly: true}
      volumes:
        {{- include "codis.volumes" . | nindent 8 }}
        - name: secret
          secret: {secretName: {{ $secret }}, defaultMode: 288} # 0440
        - name: maintenance # a pod that is a key of this ConfigMap does not start its node
          configMap: {name: {{ $name }}-maintenance, optional: true}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ ternary "" . (eq . "-") | toYaml }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
