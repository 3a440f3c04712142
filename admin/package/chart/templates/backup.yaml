{{- $volume := or (not .Values.backup.to) .Values.backup.existingClaim }}
{{- if not .Values.backup.to -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 12 # a backup fails during a migration or a failover
      activeDeadlineSeconds: 43200
      template:
        {{- include "codis.job" (dict "root" . "backups" true "command" (list "codis" "backup" "/backups" "--keep" (.Values.backup.keep | default 7 | toString))) | nindent 8 }}
{{- end }}
---
# A template for Jobs that read the backups, such as a restore or a rewind. It runs the command in the variable RUN.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-run
spec:
  schedule: "@yearly"
  suspend: true
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        {{- include "codis.job" (dict "root" . "backups" $volume "command" (list "sh" "-c" "eval \"exec ${RUN:-ls /backups}\"")) | nindent 8 }}
{{- if not (or .Values.backup.to .Values.backup.existingClaim) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ .Release.Name }}-backups
  annotations: {helm.sh/resource-policy: keep}
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.backup.className }}
  storageClassName: {{ . }}
  {{- end }}
  resources:
    requests: {storage: {{ .Values.backup.size }}}
{{- if .Release.IsInstall }}
---
# Most claims stay pending until a pod uses them, which would block helm install --wait.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-bind-backups
spec:
  template:
    {{- include "codis.job" (dict "root" . "backups" true "command" (list "true")) | nindent 4 }}
{{- end }}
{{- end }}
