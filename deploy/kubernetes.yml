# Three brokers with TLS, and two agents. docs/KUBERNETES.md makes the secrets qute-tls and qute-agent.
# deploy/render has made this file from the chart.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: qute
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: qute }
---
apiVersion: v1
kind: Service
metadata:
  name: qute
  labels:
    app.kubernetes.io/name: qute
    app.kubernetes.io/part-of: qute
spec:
  clusterIP: None
  # Brokers have to find each other to become ready.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: qute }
  ports:
    - { name: grpc, port: 7700 }
    - { name: gossip, port: 7700, protocol: UDP }
    - { name: metrics, port: 7780 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: qute
  labels:
    app.kubernetes.io/name: qute
    app.kubernetes.io/part-of: qute
spec:
  serviceName: qute
  replicas: 3
  # No broker is ready before all founders run.
  podManagementPolicy: Parallel
  # Until then, other brokers and clients can have the old address of a pod from DNS.
  minReadySeconds: 30
  selector:
    matchLabels: { app.kubernetes.io/name: qute }
  template:
    metadata:
      labels:
        app.kubernetes.io/name: qute
        app.kubernetes.io/part-of: qute
      annotations:
        kubectl.kubernetes.io/default-container: broker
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
      terminationGracePeriodSeconds: 40
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: qute }
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: qute }
      initContainers:
        # Holds the broker back while the ConfigMap qute-maintenance names its pod. No probe interrupts a command in here.
        - name: maintenance
          image: registry.example/qute:0.1.3
          imagePullPolicy: IfNotPresent
          resources:
            requests:
              cpu: "1"
              memory: 2Gi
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
              hold=/etc/qute-maintenance/$POD_NAME
              [ ! -e "$hold" ] || echo "The broker waits while the ConfigMap qute-maintenance has the key $POD_NAME."
              while [ -e "$hold" ]; do sleep 1; done
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
          volumeMounts:
            - { name: data, mountPath: /var/lib/qute }
            - { name: maintenance, mountPath: /etc/qute-maintenance, readOnly: true }
      containers:
        - name: broker
          image: registry.example/qute:0.1.3
          imagePullPolicy: IfNotPresent
          resources:
            requests:
              cpu: "1"
              memory: 2Gi
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          args:
            - --name=$(POD_NAME)
            - --listen=0.0.0.0:7700
            - --http=0.0.0.0:7780
            - --advertise=$(POD_NAME).qute.$(NAMESPACE).svc:7700
            - --seeds=qute-0.qute.$(NAMESPACE).svc:7700,qute-1.qute.$(NAMESPACE).svc:7700,qute-2.qute.$(NAMESPACE).svc:7700
            - --expect=3
            - --tls-ca=/etc/qute/ca.crt
            - --tls-certificate=/etc/qute/tls.crt
            - --tls-key=/etc/qute/tls.key
            - --log-format=json
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            # Kubernetes 1.35 and later copy this label from the node.
            - name: QUTE_RACK
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            # For `kubectl exec qute-0 -- qute ...`, which has a broker's rights.
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: QUTE_BOOTSTRAP, value: "qutes://$(POD_NAME).qute.$(NAMESPACE).svc" }
            - { name: QUTE_CLIENT_CA, value: /etc/qute/ca.crt }
            - { name: QUTE_CLIENT_CERTIFICATE, value: /etc/qute/tls.crt }
            - { name: QUTE_CLIENT_KEY, value: /etc/qute/tls.key }
          ports:
            - { name: grpc, containerPort: 7700 }
            - { name: gossip, containerPort: 7700, protocol: UDP }
            - { name: metrics, containerPort: 7780 }
          # An hour for recovery after a crash.
          startupProbe:
            httpGet: { scheme: HTTPS, port: metrics, path: /healthz }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1800
          livenessProbe:
            httpGet: { scheme: HTTPS, port: metrics, path: /healthz }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { scheme: HTTPS, port: metrics, path: /readyz }
            periodSeconds: 2
            timeoutSeconds: 2
          volumeMounts:
            - { name: data, mountPath: /var/lib/qute }
            - { name: tls, mountPath: /etc/qute, readOnly: true }
      volumes:
        - name: tls
          secret: { secretName: qute-tls, defaultMode: 0440 }
        - name: maintenance
          configMap: { name: qute-maintenance, optional: true }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 100Gi }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: qute-agent
spec:
  maxUnavailable: 1
  # Agents that cannot start must not block the drain of a node.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: { app.kubernetes.io/name: qute-agent }
---
# The agents' settings: docs/AGENT.md. They read them only at their start.
apiVersion: v1
kind: ConfigMap
metadata:
  name: qute-agent
data:
  agent.toml: |
    # Without an archive, there are no backups. Its AWS_ variables come from the secret `qute-agent-s3`.
    #[archive.default]
    #to = "s3://backups/prod"
    #with_access = true
---
apiVersion: v1
kind: Service
metadata:
  name: qute-agent
  labels:
    app.kubernetes.io/name: qute-agent
    app.kubernetes.io/part-of: qute
spec:
  # Prometheus has to scrape each agent, because only the owner of a task has its series.
  clusterIP: None
  selector: { app.kubernetes.io/name: qute-agent }
  ports:
    - { name: metrics, port: 7793 }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: qute-agent
  labels:
    app.kubernetes.io/name: qute-agent
    app.kubernetes.io/part-of: qute
spec:
  replicas: 2
  # A pod with a wrong setting never becomes ready, so the old ones go on.
  strategy:
    rollingUpdate: { maxUnavailable: 0, maxSurge: 1 }
  selector:
    matchLabels: { app.kubernetes.io/name: qute-agent }
  template:
    metadata:
      labels:
        app.kubernetes.io/name: qute-agent
        app.kubernetes.io/part-of: qute
      annotations:
        qute/settings: 1056b759bafc298e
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
                  matchLabels: { app.kubernetes.io/name: qute-agent }
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: qute-agent }
      containers:
        - name: agent
          image: registry.example/qute:0.1.3
          imagePullPolicy: IfNotPresent
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 250m
              memory: 512Mi
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          command: [qute, agent]
          args:
            - --config=/etc/qute-agent/settings/agent.toml
            - --listen=0.0.0.0:7793
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: QUTE_BOOTSTRAP, value: "qutes://qute.$(NAMESPACE).svc" }
            - { name: QUTE_CLIENT_CA, value: /etc/qute-agent/tls/ca.crt }
            - { name: QUTE_CLIENT_CERTIFICATE, value: /etc/qute-agent/tls/tls.crt }
            - { name: QUTE_CLIENT_KEY, value: /etc/qute-agent/tls/tls.key }
          envFrom:
            - secretRef: { name: qute-agent-s3, optional: true }
          ports:
            - { name: metrics, containerPort: 7793 }
          # /healthz also answers during an outage of the cluster or the store, which a restart would not end.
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
            httpGet: { port: metrics, path: /healthz }
            periodSeconds: 10
            timeoutSeconds: 5
          volumeMounts:
            - { name: settings, mountPath: /etc/qute-agent/settings, readOnly: true }
            - { name: tls, mountPath: /etc/qute-agent/tls, readOnly: true }
      volumes:
        - name: settings
          configMap: { name: qute-agent }
        - name: tls
          secret: { secretName: qute-agent, defaultMode: 0440 }
