# A complete cluster: three nodes that run their own Valkey servers, and a daily backup. Set the images, then:
#   kubectl create secret generic codis --from-literal=secret="$(openssl rand -hex 24)" \
#     --from-literal=password="$(openssl rand -hex 24)" --from-literal=admin-password="$(openssl rand -hex 24)"
#   kubectl apply --server-side -f kubernetes.yaml
#   kubectl rollout status statefulset codis
#   kubectl exec codis-0 -- codis scale --groups 3 --replicas 1
#   kubectl create job --from=cronjob/codis-backup codis-first-backup
# Applications connect to codis:6379 with the secret's `password`. See codis docs kubernetes.
# Always pass --server-side: it refuses to undo a kubectl scale, until you set the StatefulSet's replicas to the same number here.
# This file is generated from the Helm chart in the directory chart.
---
# Source: codis/templates/guard.yaml
# A pod's readiness controls both its Service and this budget, so the nodes are ready whenever they can serve clients.
# The guard is ready only while any node may go down. Otherwise it uses up the budget, which blocks evictions.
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
# Source: codis/templates/backup.yaml
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: codis-backups
  annotations: {helm.sh/resource-policy: keep}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi}

---
# Source: codis/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: codis
spec:
  selector: {app: codis}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
# Source: codis/templates/services.yaml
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
# Source: codis/templates/guard.yaml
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
      enableServiceLinks: false # service variables would collide with the CODIS_* variables
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: guard
          command: [tini, --, sleep, infinity]
          image: codis:1.1.0
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          env:
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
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
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: secret, mountPath: /secret, readOnly: true}
      volumes:
        - {name: tmp, emptyDir: {}}
        - name: secret # unlike a variable, a file follows a change of the password
          secret: {secretName: codis, items: [{key: password, path: password}]}

---
# Source: codis/templates/nodes.yaml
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
      enableServiceLinks: false # service variables would collide with the CODIS_* variables
      automountServiceAccountToken: false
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
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: codis}
      containers:
        - name: codis
          command: [tini, --, sh, -c]
          args:
            - |
              while [ -e /maintenance/$CODIS_ID ]; do sleep 1; done
              CODIS_PASSWORD=$CLIENT_PASSWORD exec codis start --servers 3 --rejoin --admin-password-file /secret/admin-password
          image: codis:1.1.0
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          env:
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: CODIS_ID, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            # Kubernetes 1.35 and newer copy this label from the machine.
            - {name: CODIS_ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
            - {name: CLIENT_PASSWORD, valueFrom: {secretKeyRef: {name: codis, key: password}}}
            # Set only during a change of passwords. See codis docs rotation.
            - {name: CODIS_OLD_PASSWORD, valueFrom: {secretKeyRef: {name: codis, key: old-password, optional: true}}}
            - {name: CODIS_OLD_ADMIN_PASSWORD, valueFrom: {secretKeyRef: {name: codis, key: old-admin-password, optional: true}}}
            # The CLI uses these three in kubectl exec and preStop.
            - {name: CODIS_ADDR, value: "[$(POD_IP)]:19000"}
            - {name: CODIS_USER, value: admin}
            - {name: CODIS_PASSWORD, valueFrom: {secretKeyRef: {name: codis, key: admin-password}}}
            # A pod's IP address changes, so the cluster knows nodes and servers by names that are valid in every namespace.
            - {name: CODIS_ADVERTISE_ADDR, value: "$(CODIS_ID).codis-nodes.$(NAMESPACE).svc:19000"}
            - {name: CODIS_ADVERTISE_PEER_ADDR, value: "$(CODIS_ID).codis-nodes.$(NAMESPACE).svc:29000"}
            - {name: CODIS_ADVERTISE_HTTP_ADDR, value: "$(CODIS_ID).codis-nodes.$(NAMESPACE).svc:39000"}
            # The first three pods bootstrap the cluster together. A pod that loses its volume rejoins.
            - {name: CODIS_BOOTSTRAP_EXPECT, value: "3"}
            - {name: CODIS_JOIN, value: "codis-0.codis-nodes.$(NAMESPACE).svc:19000,codis-1.codis-nodes.$(NAMESPACE).svc:19000,codis-2.codis-nodes.$(NAMESPACE).svc:19000"}
            - {name: CODIS_DIR, value: /data}
            - {name: CODIS_SECRET_FILE, value: /secret/secret}
          ports:
            - {name: redis, containerPort: 19000}
            - {name: peer, containerPort: 29000}
            - {name: http, containerPort: 39000}
          startupProbe: # suspends the liveness probe during maintenance
            httpGet: {path: /healthz, port: http, scheme: HTTP}
            periodSeconds: 2
            failureThreshold: 43200
          readinessProbe: # a new pod also needs its servers, so a rolling update stops if they crash
            httpGet: {path: "/readyz?servers", port: http, scheme: HTTP}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 1
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTP}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 30
          lifecycle:
            preStop: # rolling updates ignore the disruption budget, but wait for this hook
              exec:
                command: [codis, pod, stop, --wait, --timeout=20s, --delay=5s]
          resources: {"limits":{"memory":"2Gi"},"requests":{"cpu":"1","memory":"2Gi"}}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /secret, readOnly: true}
            - {name: maintenance, mountPath: /maintenance, readOnly: true}
      volumes:
        - {name: tmp, emptyDir: {}}
        - name: secret
          secret: {secretName: codis, defaultMode: 288} # 0440
        - name: maintenance # a pod that is a key of this ConfigMap does not start its node
          configMap: {name: codis-maintenance, optional: true}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}

---
# Source: codis/templates/backup.yaml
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
        metadata:
          labels: {app: codis-job}
        spec:
          restartPolicy: Never
          enableServiceLinks: false # service variables would collide with the CODIS_* variables
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: codis
              command: ["codis","backup","/backups","--keep","7"]
              image: codis:1.1.0
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              env:
                - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
                - {name: CODIS_USER, value: admin}
                - {name: CODIS_PASSWORD, valueFrom: {secretKeyRef: {name: codis, key: admin-password}}}
                - {name: CODIS_ADDR, value: "codis-0.codis-nodes.$(NAMESPACE).svc:19000,codis-1.codis-nodes.$(NAMESPACE).svc:19000,codis-2.codis-nodes.$(NAMESPACE).svc:19000"}
              resources:
                requests: {cpu: 50m, memory: 64Mi}
              volumeMounts:
                - {name: tmp, mountPath: /tmp}
                - {name: backups, mountPath: /backups}
          volumes:
            - {name: tmp, emptyDir: {}}
            - name: backups
              persistentVolumeClaim: {claimName: codis-backups}
---
# Source: codis/templates/backup.yaml
# A template for Jobs that read the backups, such as a restore or a rewind. It runs the command in the variable RUN.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: codis-run
spec:
  schedule: "@yearly"
  suspend: true
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        metadata:
          labels: {app: codis-job}
        spec:
          restartPolicy: Never
          enableServiceLinks: false # service variables would collide with the CODIS_* variables
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: codis
              command: ["sh","-c","eval \"exec ${RUN:-ls /backups}\""]
              image: codis:1.1.0
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              env:
                - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
                - {name: CODIS_USER, value: admin}
                - {name: CODIS_PASSWORD, valueFrom: {secretKeyRef: {name: codis, key: admin-password}}}
                - {name: CODIS_ADDR, value: "codis-0.codis-nodes.$(NAMESPACE).svc:19000,codis-1.codis-nodes.$(NAMESPACE).svc:19000,codis-2.codis-nodes.$(NAMESPACE).svc:19000"}
              resources:
                requests: {cpu: 50m, memory: 64Mi}
              volumeMounts:
                - {name: tmp, mountPath: /tmp}
                - {name: backups, mountPath: /backups}
          volumes:
            - {name: tmp, emptyDir: {}}
            - name: backups
              persistentVolumeClaim: {claimName: codis-backups}
