# Three nodes of each role, with their data in Raft groups. It is for clusters that began with it: new ones take cluster.yaml.
# docs/operate/kubernetes.md has the steps.
# Each StatefulSet is the same but for its role and memory.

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
# For clients: any node answers any request.
apiVersion: v1
kind: Service
metadata:
  name: dsync
spec:
  selector: {app.kubernetes.io/name: dsync}
  ports:
    - {name: dsync, port: 8001, targetPort: dsync}
---
# For clients of Redis, which need a cache node.
apiVersion: v1
kind: Service
metadata:
  name: dsync-cache
spec:
  selector: {app.kubernetes.io/name: dsync, app.kubernetes.io/component: cache}
  ports:
    - {name: redis, port: 6379, targetPort: dsync}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: dsync-start
data:
  # Pods 0 to 2 list each other, and so form the group. Later ones list these three, and wait for `dsctl cluster add`.
  start: |
    set -eu
    address() { echo "$1.dsync-nodes.$NAMESPACE.svc:$NODE_PORT"; }
    peers= others=
    for role in lock queue cache; do
      for number in 0 1 2; do
        pod=dsync-$role-$number
        if [ "$role" != "$NODE_TYPE" ]; then
          others=$others,$(address "$pod")
        elif [ "$pod" != "$NODE_ID" ]; then
          peers=$peers,$(address "$pod")
        fi
      done
    done
    export NODE_ADVERTISE="$(address "$NODE_ID")" PEER_ADDRESSES="${peers#,}" CLUSTER_ADDRESSES="${others#,}"
    export TLS_NAMES="dsync,dsync.$NAMESPACE.svc,dsync-cache,dsync-cache.$NAMESPACE.svc"
    exec dsd
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dsync-lock
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: dsync, app.kubernetes.io/component: lock}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dsync-lock
spec:
  serviceName: dsync-nodes
  replicas: 3
  # No pod is ready without a majority, so none can wait for another.
  podManagementPolicy: Parallel
  # A ready node may still be catching up when the next is replaced.
  minReadySeconds: 10
  selector:
    matchLabels: &lock {app.kubernetes.io/name: dsync, app.kubernetes.io/component: lock}
  template:
    metadata:
      labels: *lock
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 35
      securityContext:
        {runAsNonRoot: true, runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001, seccompProfile: {type: RuntimeDefault}}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: *lock}}
      containers:
        - name: dsd
          image: dsync-node:0.3.0
          command: [sh, /etc/dsync-start/start]
          env:
            - {name: NODE_ID, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: NODE_TYPE, value: lock}
            - {name: NODE_HOST, value: 0.0.0.0}
            - {name: NODE_PORT, value: "8001"}
            - {name: METRICS_ADDR, value: "0.0.0.0:9464"}
            # Not the root of the volume, which belongs to root and may have lost+found.
            - {name: DATA_DIR, value: /var/lib/dsync/data}
            - {name: CLUSTER_SECRET_FILE, value: /etc/dsync/cluster.secret}
          ports:
            - {name: dsync, containerPort: 8001}
            - {name: metrics, containerPort: 9464}
          # Reading a large state takes its time.
          startupProbe: {httpGet: {path: /livez, port: metrics}, periodSeconds: 2, failureThreshold: 300}
          livenessProbe: {httpGet: {path: /livez, port: metrics}, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: metrics}, periodSeconds: 2, timeoutSeconds: 2}
          # The services send connections to a pod for a moment after it is told to stop.
          lifecycle: {preStop: {exec: {command: [sleep, "5"]}}}
          resources:
            requests: {cpu: 250m, memory: 256Mi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/dsync}
            - {name: secret, mountPath: /etc/dsync, readOnly: true}
            - {name: start, mountPath: /etc/dsync-start, readOnly: true}
      volumes:
        - {name: secret, secret: {secretName: dsync, defaultMode: 288}} # 0440
        - {name: start, configMap: {name: dsync-start}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dsync-queue
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: dsync, app.kubernetes.io/component: queue}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dsync-queue
spec:
  serviceName: dsync-nodes
  replicas: 3
  # No pod is ready without a majority, so none can wait for another.
  podManagementPolicy: Parallel
  # A ready node may still be catching up when the next is replaced.
  minReadySeconds: 10
  selector:
    matchLabels: &queue {app.kubernetes.io/name: dsync, app.kubernetes.io/component: queue}
  template:
    metadata:
      labels: *queue
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 35
      securityContext:
        {runAsNonRoot: true, runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001, seccompProfile: {type: RuntimeDefault}}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: *queue}}
      containers:
        - name: dsd
          image: dsync-node:0.3.0
          command: [sh, /etc/dsync-start/start]
          env:
            - {name: NODE_ID, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: NODE_TYPE, value: queue}
            - {name: NODE_HOST, value: 0.0.0.0}
            - {name: NODE_PORT, value: "8001"}
            - {name: METRICS_ADDR, value: "0.0.0.0:9464"}
            - {name: STORE, value: raft}
            # Not the root of the volume, which belongs to root and may have lost+found.
            - {name: DATA_DIR, value: /var/lib/dsync/data}
            - {name: CLUSTER_SECRET_FILE, value: /etc/dsync/cluster.secret}
          ports:
            - {name: dsync, containerPort: 8001}
            - {name: metrics, containerPort: 9464}
          # Reading a large state takes its time.
          startupProbe: {httpGet: {path: /livez, port: metrics}, periodSeconds: 2, failureThreshold: 300}
          livenessProbe: {httpGet: {path: /livez, port: metrics}, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: metrics}, periodSeconds: 2, timeoutSeconds: 2}
          # The services send connections to a pod for a moment after it is told to stop.
          lifecycle: {preStop: {exec: {command: [sleep, "5"]}}}
          resources:
            requests: {cpu: 250m, memory: 512Mi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/dsync}
            - {name: secret, mountPath: /etc/dsync, readOnly: true}
            - {name: start, mountPath: /etc/dsync-start, readOnly: true}
      volumes:
        - {name: secret, secret: {secretName: dsync, defaultMode: 288}} # 0440
        - {name: start, configMap: {name: dsync-start}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dsync-cache
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: dsync, app.kubernetes.io/component: cache}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dsync-cache
spec:
  serviceName: dsync-nodes
  replicas: 3
  # No pod is ready without a majority, so none can wait for another.
  podManagementPolicy: Parallel
  # A ready node may still be catching up when the next is replaced.
  minReadySeconds: 10
  selector:
    matchLabels: &cache {app.kubernetes.io/name: dsync, app.kubernetes.io/component: cache}
  template:
    metadata:
      labels: *cache
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 35
      securityContext:
        {runAsNonRoot: true, runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001, seccompProfile: {type: RuntimeDefault}}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: *cache}}
      containers:
        - name: dsd
          image: dsync-node:0.3.0
          command: [sh, /etc/dsync-start/start]
          env:
            - {name: NODE_ID, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: NODE_TYPE, value: cache}
            - {name: NODE_HOST, value: 0.0.0.0}
            - {name: NODE_PORT, value: "8001"}
            - {name: METRICS_ADDR, value: "0.0.0.0:9464"}
            # Not the root of the volume, which belongs to root and may have lost+found.
            - {name: DATA_DIR, value: /var/lib/dsync/data}
            - {name: CLUSTER_SECRET_FILE, value: /etc/dsync/cluster.secret}
          ports:
            - {name: dsync, containerPort: 8001}
            - {name: metrics, containerPort: 9464}
          # Reading a large state takes its time.
          startupProbe: {httpGet: {path: /livez, port: metrics}, periodSeconds: 2, failureThreshold: 300}
          livenessProbe: {httpGet: {path: /livez, port: metrics}, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: metrics}, periodSeconds: 2, timeoutSeconds: 2}
          # The services send connections to a pod for a moment after it is told to stop.
          lifecycle: {preStop: {exec: {command: [sleep, "5"]}}}
          resources:
            requests: {cpu: 250m, memory: 1Gi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/dsync}
            - {name: secret, mountPath: /etc/dsync, readOnly: true}
            - {name: start, mountPath: /etc/dsync-start, readOnly: true}
      volumes:
        - {name: secret, secret: {secretName: dsync, defaultMode: 288}} # 0440
        - {name: start, configMap: {name: dsync-start}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
