# Three pods, each of which serves locks, jobs and the cache. docs/operate/kubernetes.md has the steps.

# Gives each pod a name, also before it is ready: nodes need each other to become that.
apiVersion: v1
kind: Service
metadata:
  name: dsync-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: dsync}
---
# For clients: any node answers any request, in every protocol.
apiVersion: v1
kind: Service
metadata:
  name: dsync
spec:
  selector: {app.kubernetes.io/name: dsync}
  ports:
    - {name: dsync, port: 8001, targetPort: dsync}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dsync
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: dsync}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dsync
spec:
  serviceName: dsync-nodes
  replicas: 3
  # No pod is ready without a majority, so none can wait for another.
  podManagementPolicy: Parallel
  # A ready node may still be catching up when the next is replaced.
  minReadySeconds: 10
  selector:
    matchLabels: &labels {app.kubernetes.io/name: dsync}
  template:
    metadata:
      labels: *labels
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 35
      securityContext:
        {runAsNonRoot: true, runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001, seccompProfile: {type: RuntimeDefault}}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: *labels}}
      containers:
        - name: dsd
          image: dsync-node:0.3.0
          env:
            - {name: NODE_TYPE, value: all}
            - {name: NODE_ID, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: NODE_HOST, value: 0.0.0.0}
            - {name: NODE_ADVERTISE, value: "$(NODE_ID).dsync-nodes.$(NAMESPACE).svc:8001"}
            # `dsctl cluster init` makes these the voters. Later pods find the cluster through them.
            - name: JOIN
              value: "dsync-0.dsync-nodes.$(NAMESPACE).svc:8001,dsync-1.dsync-nodes.$(NAMESPACE).svc:8001,dsync-2.dsync-nodes.$(NAMESPACE).svc:8001"
            - {name: TLS_NAMES, value: "dsync,dsync.$(NAMESPACE).svc"}
            - {name: METRICS_ADDR, value: "0.0.0.0:9464"}
            # Not the root of the volume, which belongs to root and may have lost+found.
            - {name: DATA_DIR, value: /var/lib/dsync/data}
            - {name: CLUSTER_SECRET_FILE, value: /etc/dsync/cluster.secret}
            # Empty, except while the secret is changed.
            - {name: CLUSTER_SECRET_PREVIOUS_FILE, value: /etc/dsync/previous.secret}
          ports:
            - {name: dsync, containerPort: 8001}
            - {name: metrics, containerPort: 9464}
          # Reading a large state takes its time.
          startupProbe: {httpGet: {path: /livez, port: metrics}, periodSeconds: 2, failureThreshold: 300}
          livenessProbe: {httpGet: {path: /livez, port: metrics}, timeoutSeconds: 5, failureThreshold: 6}
          # All pods fail this for some seconds while they take over from a dead one, and must stay in the service meanwhile.
          readinessProbe: {httpGet: {path: /readyz, port: metrics}, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 5}
          # The service sends connections to a pod for a moment after it is told to stop.
          lifecycle: {preStop: {exec: {command: [sleep, "5"]}}}
          resources:
            requests: {cpu: 500m, memory: 2Gi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/dsync}
            - {name: secret, mountPath: /etc/dsync, readOnly: true}
      volumes:
        - {name: secret, secret: {secretName: dsync, defaultMode: 288}} # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
