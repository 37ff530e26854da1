{{- /* A Job of the release would run again at an upgrade, and bring back deleted topics and revoked users. */}}
{{- $name := include "qute.name" . }}
{{- $archive := .Values.archive }}
{{- range $job := $archive.to | empty | ternary list (list "restore-plan" "restore") }}
---
# It never runs by itself. To run it: kubectl create job {{ $job }} --from cronjob/{{ $name }}-{{ $job }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-{{ $job }}
  labels:
    {{- include "qute.labels" (list $ (print $name "-restore")) | nindent 4 }}
spec:
  suspend: true
  # There is no 31 February.
  schedule: 0 0 31 2 *
  jobTemplate:
    spec:
      # Somebody has to read why it has failed.
      backoffLimit: 0
      template:
        metadata:
          {{- include "qute.podMetadata" (list $ (print $name "-restore") $.Values.agents dict) | nindent 10 }}
        spec:
          {{- include "qute.podSpec" (list $ $.Values.agents) | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: restore
              {{- include "qute.container" (list $ $.Values.restore.resources) | nindent 14 }}
              command:
                - sh
                - -c
                - |
                  trap 'exit 1' TERM
                  until qute cluster info > /dev/null; do sleep 2; done
                  # As process 1, it would ignore SIGTERM.
                  qute cluster restore "$@" &
                  wait $!
                - sh
              args:
                - {{ print "--archive=" $archive.to | quote }}
                {{- range $.Values.restore.flags }}
                - {{ quote . }}
                {{- end }}
                {{- if $archive.withAccess }}
                - --with-access
                {{- end }}
                {{- if $archive.instanceRole }}
                - --instance-role
                {{- end }}
                {{- if eq $job "restore-plan" }}
                - --dry-run
                {{- end }}
              # A broker's certificate has all rights, also in a cluster that has lost its rules.
              env:
                {{- include "qute.clientEnv" (list $ "/etc/qute/tls" $.Values.agents.env) | nindent 16 }}
              envFrom:
                {{- include "qute.archiveEnvFrom" $ | nindent 16 }}
              volumeMounts:
                - { name: tls, mountPath: /etc/qute, readOnly: true }
                {{- with include "qute.archiveMounts" $ }}{{ trim . | nindent 16 }}{{ end }}
          volumes:
            - name: tls
              secret: { secretName: {{ $name }}-tls, defaultMode: 0440 }
            {{- with include "qute.archiveVolumes" $ }}{{ trim . | nindent 12 }}{{ end }}
{{- end }}
