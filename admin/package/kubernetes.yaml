# A complete cluster: three nodes that run their own Valkey servers, and a daily backup. Set the three images, then:
#   kubectl create secret generic codis --from-literal=secret="$(openssl rand -hex 24)" \
#     --from-literal=password="$(openssl rand -hex 24)" --from-literal=admin-password="$(openssl rand -hex 24)"
#   kubectl apply -f kubernetes.yaml
#   kubectl rollout status statefulset codis
#   kubectl exec codis-0 -- codis scale --groups 3 --replicas 1
#   kubectl create job --from=cronjob/codis-backup codis-first-backup
# Applications connect to codis:6379 with the secret's `password`. See codis docs setup.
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
# A pod's readiness controls both its Service and this budget, so the nodes are ready whenever they can serve clients.
# The guard below is ready only while any node may go down. Otherwise it uses up the budget, which blocks evictions.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: codis
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow # or the unready guard could block the drain of the machine that it waits for
  selector:
    matchExpressions:
      - {key: app, operator: In, values: [codis, codis-guard]}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: codis-guard
spec:
  replicas: 1
  strategy: {type: Recreate} # a second ready guard would permit a second eviction
  selector:
    matchLabels: {app: codis-guard}
  template:
    metadata:
      labels: {app: codis-guard}
    spec:
      terminationGracePeriodSeconds: 1
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: guard
          image: codis
          command: [sleep, infinity]
          env:
            - {name: CODIS_ADDR, value: "codis:6379"}
          readinessProbe:
            exec:
              command: [sh, -c, 'CODIS_PASSWORD=$(cat /secret/password) exec codis node ok-to-stop --timeout 3s']
            periodSeconds: 2
            timeoutSeconds: 6
            failureThreshold: 1
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: secret, mountPath: /secret, readOnly: true}
      volumes:
        - name: secret # unlike a variable, a file follows a change of the password
          secret: {secretName: codis, items: [{key: password, path: password}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: codis
spec:
  serviceName: codis-nodes
  replicas: 3
  minReadySeconds: 30 # lets replicas catch up before a rolling update takes the next pod out of the Service
  podManagementPolicy: Parallel # after an outage no node is ready until there is a quorum
  selector:
    matchLabels: {app: codis}
  template:
    metadata:
      labels: {app: codis}
    spec:
      terminationGracePeriodSeconds: 86730 # the limits of preStop, and the node's own shutdown
      enableServiceLinks: false # service variables would collide with the node's CODIS_* variables
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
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
              CODIS_PASSWORD=$CLIENT_PASSWORD exec codis start --servers 3 --admin-password-file /secret/admin-password
          env:
            - {name: CODIS_ID, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: CLIENT_PASSWORD, valueFrom: {secretKeyRef: {name: codis, key: password}}}
            # Set only during a change of passwords. See codis docs rotation.
            - {name: CODIS_OLD_PASSWORD, valueFrom: {secretKeyRef: {name: codis, key: old-password, optional: true}}}
            - {name: CODIS_OLD_ADMIN_PASSWORD, valueFrom: {secretKeyRef: {name: codis, key: old-admin-password, optional: true}}}
            # The CLI uses these three in kubectl exec and preStop.
            - {name: CODIS_ADDR, value: "[$(POD_IP)]:19000"}
            - {name: CODIS_USER, value: admin}
            - {name: CODIS_PASSWORD, valueFrom: {secretKeyRef: {name: codis, key: admin-password}}}
            # A pod's IP address changes, so the cluster knows nodes and servers by name.
            - {name: CODIS_ADVERTISE_ADDR, value: "$(CODIS_ID).codis-nodes:19000"}
            - {name: CODIS_ADVERTISE_PEER_ADDR, value: "$(CODIS_ID).codis-nodes:29000"}
            - {name: CODIS_ADVERTISE_HTTP_ADDR, value: "$(CODIS_ID).codis-nodes:39000"}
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
            terminationGracePeriodSeconds: 300
          # Rolling updates ignore the disruption budget, but wait for this hook, which waits while the cluster needs the pod.
          # Then let the Service stop routing to the pod, hand over its masters, and stop its servers cleanly, even if
          # an earlier step failed: they would be killed with the container.
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - >-
                    timeout 24h codis node ok-to-stop "$CODIS_ID" --wait --timeout 20s;
                    sleep 5; timeout 180 codis node drain "$CODIS_ID" --force; codis server stop --timeout 80s
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 2Gi} # the first codis scale derives maxmemory from this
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
          requests: {storage: 10Gi}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: codis-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: codis-backup
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 12 # a backup fails during a migration or a failover
      activeDeadlineSeconds: 43200
      template:
        spec:
          restartPolicy: Never
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: codis
              command: [codis, backup, /backups, --keep, "7"]
              env:
                - {name: CODIS_ADDR, value: "codis-0.codis-nodes:19000,codis-1.codis-nodes:19000,codis-2.codis-nodes:19000"}
                - {name: CODIS_USER, value: admin}
                - {name: CODIS_PASSWORD, valueFrom: {secretKeyRef: {name: codis, key: admin-password}}}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /backups}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: codis-backups}
