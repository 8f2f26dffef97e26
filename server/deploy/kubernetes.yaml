# Three Dotted nodes. Build the image from Containerfile, push it where the cluster can pull it, and then:
#
#   kubectl create secret generic dotted --from-literal=password=SECRET
#   kubectl apply -f server/deploy/kubernetes.yaml
#
# Clients connect to dotted:6379. Nodes prove the password to each other, but have no TLS here, so the network policy admits only them to the peer port.
# Prometheus scrapes /metrics on the port "metrics", with the password as HTTP Basic credentials of the user default.
apiVersion: v1
kind: Service
metadata:
  name: dotted
spec:
  selector: {app: dotted}
  ports:
    - {name: redis, port: 6379}
---
# The seeds. It lists pods that are not ready, because they must find each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: dotted-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: dotted}
  ports:
    - {name: peers, port: 16379}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dotted
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: dotted}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: dotted
spec:
  podSelector:
    matchLabels: {app: dotted}
  ingress:
    - ports: [{port: 6379}, {port: 8001}]
    - ports: [{port: 16379}]
      from:
        - podSelector:
            matchLabels: {app: dotted}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dotted
spec:
  replicas: 3
  serviceName: dotted-peers
  # After a full restart no pod is ready alone, so none may wait for another.
  podManagementPolicy: Parallel
  # A pod is ready before it has caught up, so an update leaves it this long before the next one stops.
  minReadySeconds: 30
  selector:
    matchLabels: {app: dotted}
  template:
    metadata:
      labels: {app: dotted}
    spec:
      # The variables of service links would be taken for settings, such as DOTTED_PORT.
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, runAsUser: 6379, fsGroup: 6379, fsGroupChangePolicy: OnRootMismatch}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: dotted}
      containers:
        - name: dotted
          image: dotted
          imagePullPolicy: IfNotPresent
          command: [dotted, serve]
          env:
            - {name: DOTTED_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: DOTTED_ADVERTISE, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: DOTTED_REQUIREPASS, valueFrom: {secretKeyRef: {name: dotted, key: password}}}
            # The pods found a cluster once this name lists three (DOTTED_REPLICAS), and all that it lists are new.
            - {name: DOTTED_JOIN, value: "dotted-peers:16379"}
            # A pod that has lost its volume takes its old place.
            - {name: DOTTED_REPLACE_SAME_NAME, value: "yes"}
            - {name: DOTTED_HTTP, value: "0.0.0.0:8001"}
            # These fit the resources below. Data beyond the cache is read from disk.
            - {name: DOTTED_WORKERS, value: "1"}
            - {name: DOTTED_CACHE_BYTES, value: 512mb}
            - {name: DOTTED_MAXMEMORY_CLIENTS, value: 256mb}
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {cpu: "2", memory: 2Gi}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: peers, containerPort: 16379}
            - {name: metrics, containerPort: 8001}
          volumeMounts:
            - {name: data, mountPath: /data}
          # Recovery of a large data directory can take minutes.
          startupProbe:
            exec: {command: [dotted, status, --alive]}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 450
          livenessProbe:
            exec: {command: [dotted, status, --alive]}
            periodSeconds: 15
            timeoutSeconds: 10
          readinessProbe:
            exec: {command: [dotted, status, --ready]}
            periodSeconds: 5
            timeoutSeconds: 5
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
