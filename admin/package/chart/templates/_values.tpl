{{- /*
codis.complete replaces blank values with their defaults, and sets fullnameOverride to the name of the cluster. Every template calls it first.
Helm drops the default of a blank value, and hides values.yaml from templates, so defaults.yaml is a link to that file.
*/}}
{{- define "codis.complete" }}
  {{- /* Blank resources mean no requests or limits. */}}
  {{- range $key, $default := omit (.Files.Get "defaults.yaml" | fromYaml) "resources" }}
    {{- $value := index $.Values $key }}
    {{- if kindIs "invalid" $value }}
      {{- $_ := set $.Values $key $default }}
    {{- else if kindIs "map" $default }}
      {{- $_ := merge $value $default }}
    {{- end }}
  {{- end }}
  {{- if not .Values.fullnameOverride }}
    {{- $_ := set .Values "fullnameOverride" (include "codis.defaultName" .) }}
  {{- end }}
  {{- /* All dependencies share .Release, so it can record which one uses a name. */}}
  {{- $key := print "codis/" .Values.fullnameOverride }}
  {{- $owner := get .Release $key | default .Template.BasePath }}
  {{- if ne $owner .Template.BasePath }}
    {{- fail (printf "%s and %s both use the name %s: set fullnameOverride for the one that you are adding" (dir $owner) (dir .Template.BasePath) .Values.fullnameOverride) }}
  {{- end }}
  {{- $_ := set .Release $key $owner }}
{{- end }}

{{- /*
codis.defaultName returns RELEASE, or RELEASE-ALIAS for a dependency. Chart 0.1.0 always used RELEASE. A cluster that it has installed keeps
that name, because the volumes, the selectors and the nodes' addresses contain it.
*/}}
{{- define "codis.defaultName" }}
  {{- $release := .Release.Name }}
  {{- $limit := 52 }}{{/* A StatefulSet with a longer name cannot create pods. */}}
  {{- $name := include "codis.validName" (list $limit (ternary $release (print $release "-" .Chart.Name) .Chart.IsRoot)) }}
  {{- if and (ne $name $release) (le (len $release) $limit) }}
    {{- range lookup "v1" "Service" .Release.Namespace (print $release "-nodes") | dig "spec" "ports" list }}
      {{- if eq (int .port) 29000 }}{{ $name = $release }}{{ end }}
    {{- end }}
  {{- end }}
  {{- /* After an uninstall, nothing shows whether a volume belonged to this chart or to its parent. */}}
  {{- if and (ne $name $release) (not .Chart.IsRoot) }}
    {{- $oldVolume := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $release) }}
    {{- $unused := and $oldVolume (not (lookup "apps/v1" "StatefulSet" .Release.Namespace $release)) }}
    {{- if and $unused (not (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name))) }}
      {{- fail (printf "the volume data-%s-0 may hold an earlier Codis cluster: set %s.fullnameOverride to %[1]s to use it, or to %[3]s to start empty" $release .Chart.Name $name) }}
    {{- end }}
  {{- end }}
  {{- $name }}
{{- end }}

{{- /*
codis.validName takes a maximum length and a name, and returns the name if it fits and is valid for a Service.
Otherwise it returns a similar name that ends in a hash, so that different names stay different.
*/}}
{{- define "codis.validName" }}
  {{- $limit := first . }}
  {{- $name := last . }}
  {{- if and (le (len $name) $limit) (regexMatch "^[a-z]([-a-z0-9]*[a-z0-9])?$" $name) }}
    {{- $name }}
  {{- else }}
    {{- $prefix := ternary "codis-" "" (regexMatch "^[0-9]" $name) }}
    {{- /* The result has at most 45 characters, which leaves room for every suffix. */}}
    {{- regexReplaceAll "[^a-z0-9]+" (print $prefix $name | lower) "-" | trunc 36 | trimSuffix "-" }}-{{ sha256sum $name | trunc 8 }}
  {{- end }}
{{- end }}
