# The Jobs of a restore, beside kubernetes.yml: docs/KUBERNETES.md. Set the image and --archive in both.
# deploy/render has made this file from the chart.
# It never runs by itself. To run it: kubectl create job restore-plan --from cronjob/qute-restore-plan
apiVersion: batch/v1
kind: CronJob
metadata:
  name: qute-restore-plan
  labels:
    app.kubernetes.io/name: qute-restore
    app.kubernetes.io/part-of: qute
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
          labels:
            app.kubernetes.io/name: qute-restore
            app.kubernetes.io/part-of: qute
        spec:
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: { type: RuntimeDefault }
          restartPolicy: Never
          containers:
            - name: restore
              image: registry.example/qute:0.1.3
              imagePullPolicy: IfNotPresent
              resources:
                requests:
                  cpu: 250m
                  memory: 512Mi
              terminationMessagePolicy: FallbackToLogsOnError
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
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
                - "--archive=s3://backups/prod"
                - "--as-it-was"
                - --with-access
                - --dry-run
              # A broker's certificate has all rights, also in a cluster that has lost its rules.
              env:
                - name: NAMESPACE
                  valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
                - { name: QUTE_BOOTSTRAP, value: "qutes://qute.$(NAMESPACE).svc" }
                - { name: QUTE_CLIENT_CA, value: /etc/qute/ca.crt }
                - { name: QUTE_CLIENT_CERTIFICATE, value: /etc/qute/tls.crt }
                - { name: QUTE_CLIENT_KEY, value: /etc/qute/tls.key }
              envFrom:
                - secretRef: { name: qute-agent-s3, optional: false }
              volumeMounts:
                - { name: tls, mountPath: /etc/qute, readOnly: true }
          volumes:
            - name: tls
              secret: { secretName: qute-tls, defaultMode: 0440 }
---
# It never runs by itself. To run it: kubectl create job restore --from cronjob/qute-restore
apiVersion: batch/v1
kind: CronJob
metadata:
  name: qute-restore
  labels:
    app.kubernetes.io/name: qute-restore
    app.kubernetes.io/part-of: qute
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
          labels:
            app.kubernetes.io/name: qute-restore
            app.kubernetes.io/part-of: qute
        spec:
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: { type: RuntimeDefault }
          restartPolicy: Never
          containers:
            - name: restore
              image: registry.example/qute:0.1.3
              imagePullPolicy: IfNotPresent
              resources:
                requests:
                  cpu: 250m
                  memory: 512Mi
              terminationMessagePolicy: FallbackToLogsOnError
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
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
                - "--archive=s3://backups/prod"
                - "--as-it-was"
                - --with-access
              # A broker's certificate has all rights, also in a cluster that has lost its rules.
              env:
                - name: NAMESPACE
                  valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
                - { name: QUTE_BOOTSTRAP, value: "qutes://qute.$(NAMESPACE).svc" }
                - { name: QUTE_CLIENT_CA, value: /etc/qute/ca.crt }
                - { name: QUTE_CLIENT_CERTIFICATE, value: /etc/qute/tls.crt }
                - { name: QUTE_CLIENT_KEY, value: /etc/qute/tls.key }
              envFrom:
                - secretRef: { name: qute-agent-s3, optional: false }
              volumeMounts:
                - { name: tls, mountPath: /etc/qute, readOnly: true }
          volumes:
            - name: tls
              secret: { secretName: qute-tls, defaultMode: 0440 }
