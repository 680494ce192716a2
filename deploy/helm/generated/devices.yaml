# Written by `python -m deploy.generate` from deploy/k8s/components/devices/template.yaml.
objects:
- apiVersion: v1
  kind: ServiceAccount
  metadata:
    name: tenant-__TENANT__
  automountServiceAccountToken: false
- apiVersion: apps/v1
  kind: Deployment
  metadata:
    name: devices-__TENANT__
    labels:
      app.kubernetes.io/name: devices
      app.kubernetes.io/component: devices
      tinymlaas.dev/tenant: __TENANT__
    annotations:
      checkov.io/skip35: CKV_K8S_35=It reads credentials from variables only, and removes them from its logs.
  spec:
    revisionHistoryLimit: 3
    strategy:
      type: Recreate
    selector:
      matchLabels:
        app.kubernetes.io/name: devices
        app.kubernetes.io/component: devices
        tinymlaas.dev/tenant: __TENANT__
    template:
      metadata:
        labels:
          app.kubernetes.io/name: devices
          app.kubernetes.io/component: devices
          tinymlaas.dev/tenant: __TENANT__
      spec:
        serviceAccountName: tenant-__TENANT__
        automountServiceAccountToken: false
        enableServiceLinks: false
        nodeSelector:
          kubernetes.io/os: linux
          kubernetes.io/arch: amd64
        priorityClassName: tinymlaas-scheduler
        terminationGracePeriodSeconds: 60
        securityContext:
          runAsNonRoot: true
          runAsUser: 10001
          runAsGroup: 10001
          fsGroup: 10001
          seccompProfile:
            type: RuntimeDefault
        topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: devices
              app.kubernetes.io/component: devices
              tinymlaas.dev/tenant: __TENANT__
        containers:
        - name: devices
          image: tinymlaas/devices
          command:
          - python
          - -m
          - tinymlaas.devices
          args:
          - --http-port
          - '9100'
          envFrom:
          - configMapRef:
              name: farm
          env:
          - name: TINYMLAAS_TENANT
            value: __TENANT__
          - name: TINYMLAAS_DEVICES_HOST
            value: 0.0.0.0
          - name: TINYMLAAS_AMQP_URL
            valueFrom:
              secretKeyRef:
                name: tenant-__TENANT__
                key: amqp-url
          - name: AWS_ACCESS_KEY_ID
            valueFrom:
              secretKeyRef:
                name: tenant-__TENANT__
                key: s3-access-key-id
          - name: AWS_SECRET_ACCESS_KEY
            valueFrom:
              secretKeyRef:
                name: tenant-__TENANT__
                key: s3-secret-access-key
          ports:
          - name: http
            containerPort: 9100
          - name: coaps
            containerPort: 5684
            protocol: UDP
          startupProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests:
              cpu: 250m
              memory: 256Mi
              ephemeral-storage: 16Mi
            limits:
              cpu: '2'
              memory: 2Gi
              ephemeral-storage: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
              - ALL
          volumeMounts:
          - name: tmp
            mountPath: /tmp
        volumes:
        - name: tmp
          emptyDir:
            sizeLimit: 64Mi
- apiVersion: v1
  kind: Service
  metadata:
    name: devices-__TENANT__
  spec:
    type: LoadBalancer
    externalTrafficPolicy: Local
    selector:
      app.kubernetes.io/component: devices
      tinymlaas.dev/tenant: __TENANT__
    ports:
    - name: coaps
      port: 5684
      targetPort: coaps
      protocol: UDP
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: devices-__TENANT__
  spec:
    podSelector:
      matchLabels:
        app.kubernetes.io/component: devices
        tinymlaas.dev/tenant: __TENANT__
    policyTypes:
    - Ingress
    ingress:
    - from:
      - ipBlock:
          cidr: 0.0.0.0/0
      - ipBlock:
          cidr: ::/0
      ports:
      - port: coaps
        protocol: UDP
