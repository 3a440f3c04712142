{{- define "codis.secret" }}{{ .Values.existingSecret | default .Values.fullnameOverride }}{{ end }}

{{- /* The domain of the pods' names. Kubernetes expands $(NAMESPACE), so that kubernetes.yaml works in any namespace. */}}
{{- define "codis.domain" }}{{ .Values.fullnameOverride }}-nodes.$(NAMESPACE).svc{{ end }}

{{- define "codis.firstNodes" }}
{{- range $i := until 3 }}{{ if $i }},{{ end }}{{ $.Values.fullnameOverride }}-{{ $i }}.{{ include "codis.domain" $ }}:19000{{ end }}
{{- end }}

{{- /*
codis.upgradeAdds returns "true" during an upgrade if the object with this .kind and .name does not exist yet, as when a parent chart enables
this one. Under helm template every lookup is empty, so it also looks up Helm's record of the previous revision.
*/}}
{{- define "codis.upgradeAdds" }}
{{- $r := .root.Release }}
{{- if and $r.IsUpgrade (not (lookup "v1" .kind $r.Namespace .name)) }}
{{- if lookup "v1" "Secret" $r.Namespace (printf "sh.helm.release.v1.%s.v%d" $r.Name (sub $r.Revision 1)) }}true{{ end }}
{{- end }}
{{- end }}

{{- /* A security context from the values, or nothing if it is empty. The defaults are not in values.yaml, because Helm would merge them into it. */}}
{{- define "codis.securityContext" }}
{{- with . }}
securityContext: {{ toJson . }}
{{- end }}
{{- end }}

{{- /* The fields that all pods share. */}}
{{- define "codis.pod" -}}
enableServiceLinks: false # service variables would collide with the CODIS_* variables
automountServiceAccountToken: false
{{- if kindIs "map" .Values.podSecurityContext }}
{{- include "codis.securityContext" .Values.podSecurityContext }}
{{- else }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}
{{- range $field := list "serviceAccountName" "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The fields that all containers share. The list of variables comes last, so that the caller can extend it. */}}
{{- define "codis.container" -}}
image: {{ .Values.image }}{{ if not (contains ":" (base .Values.image)) }}:{{ .Chart.AppVersion }}{{ end }}
{{- if kindIs "map" .Values.securityContext }}
{{- include "codis.securityContext" .Values.securityContext }}
{{- else }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
{{- with .Values.backup.secretName }}
envFrom: [{secretRef: {name: {{ quote . }}}}]
{{- end }}
env:
  - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
  {{- if .Values.tls.secretName }}
  - {name: CODIS_TLS, value: "true"}
  - {name: CODIS_SNI, value: "{{ .Values.fullnameOverride }}.$(NAMESPACE).svc"}
  - {name: CODIS_TLS_CA_CERT_FILE, value: /tls/ca.crt}
  - {name: CODIS_TLS_CERT_FILE, value: /tls/tls.crt}
  - {name: CODIS_TLS_KEY_FILE, value: /tls/tls.key}
  {{- end }}
{{- end }}

{{- define "codis.admin" -}}
- {name: CODIS_USER, value: admin}
- {name: CODIS_PASSWORD, valueFrom: {secretKeyRef: {name: {{ include "codis.secret" . | toYaml }}, key: admin-password}}}
{{- end }}

{{- define "codis.mounts" -}}
- {name: tmp, mountPath: /tmp}
{{- if .Values.tls.secretName }}
- {name: tls, mountPath: /tls, readOnly: true}
{{- end }}
{{- end }}

{{- define "codis.volumes" -}}
- {name: tmp, emptyDir: {}}
{{- with .Values.tls.secretName }}
- {name: tls, secret: {secretName: {{ toYaml . }}, defaultMode: 288}} # 0440
{{- end }}
{{- end }}

{{- /* The pod of a Job that runs .command as admin, with the backup volume if .backups is set. */}}
{{- define "codis.job" -}}
{{- $ := .root -}}
metadata:
  labels: {app: {{ $.Values.fullnameOverride }}-job}
spec:
  restartPolicy: Never
  {{- include "codis.pod" $ | nindent 2 }}
  containers:
    - name: codis
      command: {{ toJson .command }}
      {{- include "codis.container" $ | nindent 6 }}
        {{- include "codis.admin" $ | nindent 8 }}
        - {name: CODIS_ADDR, value: "{{ include "codis.firstNodes" $ }}"}
      resources:
        requests: {cpu: 50m, memory: 64Mi}
      volumeMounts:
        {{- include "codis.mounts" $ | nindent 8 }}
        {{- if .backups }}
        - {name: backups, mountPath: /backups}
        {{- end }}
  volumes:
    {{- include "codis.volumes" $ | nindent 4 }}
    {{- if .backups }}
    - name: backups
      persistentVolumeClaim: {claimName: {{ $.Values.backup.existingClaim | default (print $.Values.fullnameOverride "-backups") | toYaml }}}
    {{- end }}
{{- end }}
