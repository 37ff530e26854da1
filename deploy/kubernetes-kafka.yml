# Two gateways for Kafka's clients, beside kubernetes.yml. docs/KAFKA.md makes the secret qute-kafka.
# deploy/render has made this file from the chart.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: qute-kafka
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: qute-kafka }
---
apiVersion: v1
kind: Service
metadata:
  name: qute-kafka
  labels:
    app.kubernetes.io/name: qute-kafka
    app.kubernetes.io/part-of: qute
spec:
  clusterIP: None
  # Gateways name each other to clients as soon as they run.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: qute-kafka }
  ports:
    - { name: kafka, port: 9092 }
    - { name: metrics, port: 7792 }
---
# Gateways have no disk, but each needs a lasting id and name.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: qute-kafka
  labels:
    app.kubernetes.io/name: qute-kafka
    app.kubernetes.io/part-of: qute
spec:
  serviceName: qute-kafka
  # --gateways has to list each of them.
  replicas: 2
  podManagementPolicy: Parallel
  # Until then, clients can have the old address of a pod from DNS.
  minReadySeconds: 30
  selector:
    matchLabels: { app.kubernetes.io/name: qute-kafka }
  template:
    metadata:
      labels:
        app.kubernetes.io/name: qute-kafka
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
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app.kubernetes.io/name: qute-kafka }
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: qute-kafka }
      containers:
        - name: gateway
          image: registry.example/qute:0.1.3
          imagePullPolicy: IfNotPresent
          resources:
            requests:
              cpu: "1"
              memory: 1Gi
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          command: [qute, kafka]
          args:
            - --id=$(POD_INDEX)
            - --gateways=0=qute-kafka-0.qute-kafka.$(NAMESPACE).svc:9092,1=qute-kafka-1.qute-kafka.$(NAMESPACE).svc:9092
            - --listen=0.0.0.0:9092
            - --listen-certificate=/etc/qute-kafka/tls.crt
            - --listen-key=/etc/qute-kafka/tls.key
            - --http=0.0.0.0:7792
          env:
            # Kubernetes 1.28 and later set this label.
            - name: POD_INDEX
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: QUTE_BOOTSTRAP, value: "qutes://qute.$(NAMESPACE).svc" }
            - { name: QUTE_CLIENT_CA, value: /etc/qute-kafka/ca.crt }
            - { name: QUTE_CLIENT_CERTIFICATE, value: /etc/qute-kafka/client.crt }
            - { name: QUTE_CLIENT_KEY, value: /etc/qute-kafka/client.key }
          ports:
            - { name: kafka, containerPort: 9092 }
            - { name: metrics, containerPort: 7792 }
          startupProbe:
            httpGet: { port: metrics, path: /healthz }
            periodSeconds: 2
            failureThreshold: 30
          livenessProbe:
            httpGet: { port: metrics, path: /healthz }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { port: metrics, path: /readyz }
            periodSeconds: 2
            timeoutSeconds: 2
          volumeMounts:
            - { name: tls, mountPath: /etc/qute-kafka, readOnly: true }
      volumes:
        - name: tls
          secret: { secretName: qute-kafka, defaultMode: 0440 }
