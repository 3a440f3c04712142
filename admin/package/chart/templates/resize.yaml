{{- include "codis.complete" . }}
{{- $name := .Values.fullnameOverride }}
{{- $v := .Values }}
{{- $servers := mul $v.groups (add1 $v.replicas) }}
{{- if or (ge $servers (mul $v.nodes $v.serversPerNode)) (ge (int $v.replicas) (int $v.nodes)) }}
{{- fail (printf "%v groups with %v replicas need %v servers and a spare place, and a node for each server of a group: raise nodes or serversPerNode" $v.groups $v.replicas $servers) }}
{{- end }}
{{- $size := list "--name" $name "--nodes" (toString $v.nodes) "--groups" (toString $v.groups) "--replicas" (toString $v.replicas) }}
{{- $vacate := concat (list "codis" "pod" "vacate" "--timeout" "20s") $size }}
{{- /* An upgrade that deletes no pod must work while the cluster is down, because it may be the repair. */}}
{{- if le (lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int) (int $v.nodes) }}
{{- $vacate = append $vacate "--if-reachable" }}
{{- end }}
{{- $scale := concat (list "codis" "pod" "scale") $size }}
{{- with $v.backup }}
{{- if .to }}
{{- $scale = concat $scale (list "--set" (print "backup-to=" .to) "--set" (print "backup-endpoint=" .endpoint)) }}
{{- $scale = concat $scale (list "--set" (print "backup-every=" .every) "--set" (print "backup-keep=" .keep)) }}
{{- end }}
{{- end }}
{{- if $v.tls.secretName }}
{{- $scale = concat $scale (list "--init" "backend-tls-ca-cert-file=/tls/ca.crt" "--init" "backend-tls-name=$(CODIS_SNI)" "--init" "backend-tls=yes") }}
{{- end -}}
# If this Job fails, Helm deletes no pod.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-vacate
  {{- /* Before the upgrade that creates the cluster, this Job could not start, because the Secret does not exist yet. */}}
  {{- $new := include "codis.upgradeAdds" (dict "root" . "kind" "Service" "name" (print $name "-nodes")) }}
  annotations: {helm.sh/hook: "{{ if not $new }}pre-upgrade,{{ end }}pre-rollback"}
spec:
  backoffLimit: 1
  ttlSecondsAfterFinished: 86400
  template:
    {{- include "codis.job" (dict "root" . "command" $vacate) | nindent 4 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-scale
  annotations: {helm.sh/hook: "post-install,post-upgrade,post-rollback"}
spec:
  backoffLimit: 4
  ttlSecondsAfterFinished: 86400
  template:
    {{- include "codis.job" (dict "root" . "command" $scale) | nindent 4 }}
