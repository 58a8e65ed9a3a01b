apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: cairn
spec:
  replicas: 3
  serviceName: cairn-nodes
  # The first pod cannot become ready alone, because it needs a quorum.
  podManagementPolicy: Parallel
  # A ready pod's replicas can still lag, so the operator decides when to restart the next one.
  updateStrategy:
    type: OnDelete
  selector:
    matchLabels:
      app.kubernetes.io/name: cairn
  template:
    metadata:
      labels:
        app.kubernetes.io/name: cairn
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: cairn
      containers:
        - name: cairn
          image: cairn
          args:
            - start
            - --rpc-addr=0.0.0.0:26433
            - --advertise-addr=$(POD).$(DOMAIN):26433
            - --join=cairn-0.$(DOMAIN):26433,cairn-1.$(DOMAIN):26433,cairn-2.$(DOMAIN):26433
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: DOMAIN
              value: cairn-nodes.$(NAMESPACE).svc
            - name: CAIRN_CERTS_DIR
              value: /etc/cairn/certs
          ports:
            - {name: sql, containerPort: 26432}
            - {name: rpc, containerPort: 26433}
            - {name: http, containerPort: 26434}
          livenessProbe:
            httpGet: {path: /health, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 5
            timeoutSeconds: 6
            failureThreshold: 2
          # The node sizes its cache from the memory limit. A CPU limit would delay its heartbeats.
          resources:
            requests: {cpu: "2", memory: 8Gi}
            limits: {memory: 8Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /var/lib/cairn}
            - {name: certs, mountPath: /etc/cairn/certs, readOnly: true}
      volumes:
        - name: certs
          secret:
            secretName: cairn-certs
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
