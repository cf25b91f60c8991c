# Gives every node a name of its own, which its peers and clients dial.
apiVersion: v1
kind: Service
metadata:
  name: hansa
spec:
  clusterIP: None
  # Nodes find each other before they are ready: only together they are.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: hansa
  ports:
    - {name: clients, port: 7101}
    - {name: peers, port: 7201}
    - {name: http, port: 9464}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: hansa
spec:
  serviceName: hansa
  # As many as the topology names in each region.
  replicas: 1
  podManagementPolicy: Parallel
  # The sets know nothing of each other: left alone they would restart all regions at once. See deploy/README.md.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels:
      app.kubernetes.io/name: hansa
  template:
    metadata:
      labels:
        app.kubernetes.io/name: hansa
    spec:
      # Longer than a node's own bound for its shutdown.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: hansa
          image: hansa
          args: [serve]
          env:
            # The topology names nodes as Kubernetes does.
            - name: HANSA_NODE
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: HANSA_TOPOLOGY, value: /etc/hansa/topology.toml}
            - {name: HANSA_DATA_DIR, value: /var/lib/hansa}
            - {name: HANSA_LISTEN, value: "0.0.0.0:7101"}
            - {name: HANSA_PEER_LISTEN, value: "0.0.0.0:7201"}
            - {name: HANSA_METRICS_LISTEN, value: "0.0.0.0:9464"}
            # "true" after the first change of the topology: a pod without data then waits until the cluster has told it its place.
            - {name: HANSA_JOIN, value: "false"}
            - {name: HANSA_LOG_FORMAT, value: json}
            # Commands that run beside the node use them, too.
            - {name: HANSA_CERTS, value: /etc/hansa-certs}
          ports:
            - {name: clients, containerPort: 7101}
            - {name: peers, containerPort: 7201}
            - {name: http, containerPort: 9464}
          # A start reads and checks all data first: up to an hour. Probes need no certificate.
          startupProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 360
          # It votes and reaches a majority. Who does not yet still gets its traffic: the service publishes all addresses.
          readinessProbe:
            httpGet: {path: "/healthz?level=strong", port: http, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
          # Speaks of this node only: one that is cut off still serves its region and must not be restarted.
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            # Whoever was told of this node before it stops may still come. Then it says that it stops, and ends what is open.
            preStop: {sleep: {seconds: 5}}
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 2Gi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/hansa}
            - {name: topology, mountPath: /etc/hansa, readOnly: true}
            - {name: certs, mountPath: /etc/hansa-certs, readOnly: true}
      volumes:
        - name: topology
          configMap: {name: topology}
  volumeClaimTemplates:
    - metadata:
        name: data
      # Of the default storage class, which must say `volumeBindingMode: WaitForFirstConsumer`: see deploy/README.md.
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 20Gi}}
