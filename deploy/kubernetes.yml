# Three brokers with TLS, one in each zone. docs/DEPLOY.md has the steps, and makes the secret `qute-tls`.
apiVersion: v1
kind: Service
metadata:
  name: qute
  labels: { app.kubernetes.io/name: qute }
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
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: qute
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: qute }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: qute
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
      labels: { app.kubernetes.io/name: qute }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 40
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: qute }
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: { app.kubernetes.io/name: qute }
      containers:
        - name: broker
          image: registry.example/qute:0.1.1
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
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            # Kubernetes 1.35 and later copy this label from the node.
            - name: QUTE_RACK
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            # For `kubectl exec qute-0 -- qute ...`, which has a broker's rights.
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
          resources:
            requests: { cpu: "1", memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/qute }
            - { name: tls, mountPath: /etc/qute, readOnly: true }
      volumes:
        - name: tls
          secret: { secretName: qute-tls, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 100Gi }
