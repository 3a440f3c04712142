{{- include "codis.complete" . }}
{{- $name := .Values.fullnameOverride }}
{{- /* With its suffix, the name of a CronJob may have 52 characters, and the name of a Job 63. */}}
{{- $volume := or (not .Values.backup.to) .Values.backup.existingClaim }}
{{- if not .Values.backup.to -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "codis.validName" (list 45 $name) }}-backup
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 12 # a backup fails during a migration or a failover
      activeDeadlineSeconds: 43200
      template:
        {{- include "codis.job" (dict "root" . "backups" true "command" (list "codis" "backup" "/backups" "--keep" (toString .Values.backup.keep))) | nindent 8 }}
{{- end }}
---
# A template for Jobs that read the backups, such as a restore or a rewind. It runs the command in the variable RUN.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "codis.validName" (list 48 $name) }}-run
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
  name: {{ $name }}-backups
  annotations: {helm.sh/resource-policy: keep}
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.backup.className }}
  storageClassName: {{ ternary "" . (eq . "-") | toYaml }}
  {{- end }}
  resources:
    requests: {storage: {{ .Values.backup.size }}}
{{- if or .Release.IsInstall (include "codis.upgradeAdds" (dict "root" . "kind" "PersistentVolumeClaim" "name" (print $name "-backups"))) }}
---
# Most claims stay pending until a pod uses them, which would block helm install --wait.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "codis.validName" (list 50 $name) }}-bind-backups
spec:
  template:
    {{- include "codis.job" (dict "root" . "backups" true "command" (list "true")) | nindent 4 }}
{{- end }}
{{- end }}
