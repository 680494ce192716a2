apiVersion: v1
kind: ServiceAccount
metadata:
  name: worker
automountServiceAccountToken: false
---
# A worker does one task at a time: more work means more pods.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: worker
  annotations:
    checkov.io/skip35: CKV_K8S_35=Jobs run in a sandbox with an environment of their own, without these variables.
spec:
  # No `replicas`: Kubernetes starts one, and an upgrade leaves alone what kubectl or KEDA has set.
  revisionHistoryLimit: 3
  strategy:
    rollingUpdate: {maxSurge: 25%, maxUnavailable: 0}
  template:
    spec:
      serviceAccountName: worker
      automountServiceAccountToken: false
      enableServiceLinks: false
      nodeSelector: {kubernetes.io/os: linux, kubernetes.io/arch: amd64}
      priorityClassName: tinymlaas-worker
      # More than TINYMLAAS_DRAIN_SECONDS, which is more than the policy's build_seconds.
      terminationGracePeriodSeconds: 1680
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/component: worker}
      containers:
        - name: worker
          image: tinymlaas/worker
          command: [python, -m, tinymlaas.workers]
          envFrom:
            - configMapRef: {name: farm}
          env:
            - {name: TINYMLAAS_DRAIN_SECONDS, value: "1590"}
            - {name: XDG_CACHE_HOME, value: /var/cache}
          ports:
            - {name: http, containerPort: 9100}
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            failureThreshold: 90
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            # Compilers run in bubblewrap, which makes user namespaces: what RuntimeDefault forbids
            # to all this profile allows to our sandbox (deploy/node/).
            seccompProfile: {type: Localhost, localhostProfile: profiles/tinymlaas-worker.json}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: cache, mountPath: /var/cache/tinymlaas}
      volumes:
        # An answer of the sandbox may be 512 MiB, and lies here more than once.
        - name: tmp
          emptyDir: {sizeLimit: 2Gi}
        - name: cache
          emptyDir: {sizeLimit: 1Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: worker
spec:
  maxUnavailable: 50%
  # While RabbitMQ is away none is ready: a node can be drained all the same, RabbitMQ's too.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app.kubernetes.io/component: worker}
