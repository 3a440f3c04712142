# Three nodes. Set the image, then:
#   kubectl create secret generic codis --from-literal=secret="$(head -c 24 /dev/urandom | base64)"
#   kubectl apply -f kubernetes.yaml
#   kubectl exec codis-0 -- codis group add 1 ...      (deploy the Redis servers separately)
# Applications connect to codis:6379. `kubectl set image` performs a rolling upgrade.
apiVersion: v1
kind: Service
metadata:
  name: codis
spec:
  selector: {app: codis}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
# Headless service for peer discovery, including pods that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: codis-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: codis}
  ports:
    - {name: redis, port: 19000}
    - {name: peer, port: 29000}
    - {name: http, port: 39000}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: codis
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: codis}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: codis
spec:
  serviceName: codis-nodes
  replicas: 3
  podManagementPolicy: Parallel # after an outage no node is ready until there is a quorum
  selector:
    matchLabels: {app: codis}
  template:
    metadata:
      labels: {app: codis}
    spec:
      terminationGracePeriodSeconds: 90
      enableServiceLinks: false # service variables would collide with the node's CODIS_* variables
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: codis}
      containers:
        - name: codis
          image: codis
          command: [sh, -c]
          args:
            - |
              exec codis start --id "$HOSTNAME" --addr "$(hostname -f):19000"
          env:
            # The first three pods bootstrap the cluster together. A pod that loses its volume rejoins.
            - {name: CODIS_BOOTSTRAP_EXPECT, value: "3"}
            - {name: CODIS_JOIN, value: "codis-0.codis-nodes:19000,codis-1.codis-nodes:19000,codis-2.codis-nodes:19000"}
            - {name: CODIS_DIR, value: /data}
            - {name: CODIS_SECRET_FILE, value: /secret/secret}
          ports:
            - {name: redis, containerPort: 19000}
            - {name: peer, containerPort: 29000}
            - {name: http, containerPort: 39000}
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            failureThreshold: 1
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            failureThreshold: 6
          # Let the service stop routing to this pod before the node drains its connections.
          lifecycle:
            preStop:
              exec: {command: [sleep, "5"]}
          resources:
            requests: {cpu: "1", memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /secret, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: codis, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
