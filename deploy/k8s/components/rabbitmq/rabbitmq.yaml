apiVersion: v1
kind: ServiceAccount
metadata:
  name: rabbitmq
automountServiceAccountToken: false
---
apiVersion: v1
kind: Service
metadata:
  name: rabbitmq
spec:
  clusterIP: None
  selector: {app.kubernetes.io/name: rabbitmq}
  ports:
    - {name: amqp, port: 5672, targetPort: amqp}
    - {name: management, port: 15672, targetPort: management}
    - {name: metrics, port: 15692, targetPort: metrics}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: rabbitmq
  annotations:
    checkov.io/skip40: CKV_K8S_40=999 is the image's user, and owns the files of existing volumes.
  labels: {app.kubernetes.io/name: rabbitmq, app.kubernetes.io/component: broker}
spec:
  replicas: 1
  serviceName: rabbitmq
  selector:
    matchLabels: {app.kubernetes.io/name: rabbitmq}
  template:
    metadata:
      labels: {app.kubernetes.io/name: rabbitmq, app.kubernetes.io/component: broker}
    spec:
      serviceAccountName: rabbitmq
      automountServiceAccountToken: false
      enableServiceLinks: false
      priorityClassName: tinymlaas-scheduler
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: rabbitmq
          image: rabbitmq
          env:
            # Ends the server if its queues' log cannot be written, as on a full disk. It would run
            # on but refuse every message, also once there is room.
            - name: RABBITMQ_SERVER_START_ARGS
              value: "-eval spawn(fun()->true=is_pid(whereis(ra_log_wal)),monitor(process,ra_log_wal),(receive(_)->(rabbit:is_running())andalso(halt(1))end)end)"
          ports:
            - {name: amqp, containerPort: 5672}
            - {name: management, containerPort: 15672}
            - {name: metrics, containerPort: 15692}
          startupProbe:
            tcpSocket: {port: amqp}
            periodSeconds: 5
            failureThreshold: 60
          livenessProbe:
            tcpSocket: {port: amqp}
            periodSeconds: 20
            failureThreshold: 6
          readinessProbe:
            tcpSocket: {port: amqp}
            periodSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 512Mi, ephemeral-storage: 64Mi}
            limits: {cpu: "2", memory: 1Gi, ephemeral-storage: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            # The Erlang cookie is new for each pod: there is no second node to share it with.
            - {name: home, mountPath: /var/lib/rabbitmq}
            - {name: data, mountPath: /var/lib/rabbitmq/mnesia}
            - {name: tmp, mountPath: /tmp}
            - {name: log, mountPath: /var/log/rabbitmq}
            - {name: configuration, mountPath: /etc/rabbitmq/conf.d/20-tinymlaas.conf, subPath: rabbitmq.conf, readOnly: true}
            - {name: configuration, mountPath: /etc/rabbitmq/enabled_plugins, subPath: enabled_plugins, readOnly: true}
            - {name: definitions, mountPath: /etc/rabbitmq/definitions, readOnly: true}
      volumes:
        - name: home
          emptyDir: {sizeLimit: 64Mi}
        - name: tmp
          emptyDir: {sizeLimit: 64Mi}
        - name: log
          emptyDir: {sizeLimit: 64Mi}
        - name: configuration
          configMap: {name: rabbitmq}
        - name: definitions
          secret: {secretName: rabbitmq-definitions}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
