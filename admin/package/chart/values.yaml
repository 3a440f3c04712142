# The guide is admin/docs/kubernetes.md, or: codis docs kubernetes

# Name of the Service, and prefix of the other objects. By default, the release's name, or RELEASE-codis if this chart is a dependency.
# Do not rename a running cluster: that replaces it with an empty one.
fullnameOverride: ""

# Build the image from admin/package/Containerfile. Without a tag or digest, the tag is the chart's appVersion.
image: codis
imagePullSecrets: []

# Number of pods, at least 3. Each runs a node and up to serversPerNode Valkey servers.
nodes: 3
serversPerNode: 3
# Number of shards. With 0, the chart leaves the groups and replicas to you, as a restore requires.
groups: 3
# Replicas per group, besides its master.
replicas: 1

# Name of a Secret with the keys secret, password and admin-password. By default, the chart generates one.
existingSecret: ""

# The first scale derives the servers' maxmemory from the memory limit.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

# The volume of each pod. Kubernetes does not allow changing these values later.
storage:
  size: 10Gi
  # An empty name selects the default StorageClass, and "-" selects volumes without a class. The same applies to backup.className.
  className: ""

backup:
  # A URL such as s3://bucket/codis, to which the cluster sends its backups.
  to: ""
  every: 24h
  keep: 7
  # URL of a store other than Amazon S3.
  endpoint: ""
  # Name of a Secret with variables such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Leave it empty to use a role.
  secretName: ""
  # Without backup.to, a CronJob writes to a volume.
  schedule: "0 3 * * *"
  size: 10Gi
  className: ""
  # Name of a PersistentVolumeClaim to use instead of creating one.
  existingClaim: ""

# How strictly the pods are spread over zones: ScheduleAnyway or DoNotSchedule.
zoneSpread: ScheduleAnyway
nodeSelector: {}
tolerations: []
# Name of an existing ServiceAccount for all pods, such as one with a role for backup.to.
serviceAccountName: ""
# The security contexts of all pods and of their containers. A value replaces the default, and {} omits the context.
# By default, pods run as user and group 65532. If the platform assigns the IDs, as OpenShift does, set podSecurityContext: {}.
podSecurityContext: null
securityContext: null
# Annotations for the nodes' pods, but not for the pods of jobs.
podAnnotations: {}
# More node options, such as {name: CODIS_LOG_FORMAT, value: json}.
extraEnv: []

tls:
  # Name of a Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. The certificate must cover SERVICE.NAMESPACE.svc.
  # Set it when you install: it requires TLS for clients, the dashboard and the servers.
  secretName: ""

# These two need the Prometheus Operator. The labels are for its selectors.
podMonitor:
  enabled: false
  labels: {}
prometheusRule:
  enabled: false
  labels: {}

networkPolicy:
  enabled: false
  # NetworkPolicy peers that may reach the client port, and the dashboard and metrics. By default, the pods of this namespace.
  clients: [{podSelector: {}}]
  monitoring: [{podSelector: {}}]
