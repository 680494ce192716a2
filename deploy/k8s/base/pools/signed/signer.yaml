apiVersion: apps/v1
kind: Deployment
metadata:
  name: worker
spec:
  template:
    spec:
      initContainers:
        # A Secret's files are readable by the pod's group, and the signer refuses a key that others
        # than its owner may read. This copy lies in memory and is seen by these two containers alone.
        - name: key
          image: tinymlaas/worker
          resources:
            requests: {cpu: 10m, memory: 16Mi, ephemeral-storage: 8Mi}
            limits: {cpu: 100m, memory: 64Mi, ephemeral-storage: 16Mi}
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: secret-key, mountPath: /etc/tinymlaas/key, readOnly: true}
            - {name: key, mountPath: /run/key}
        # A sidecar (restartPolicy Always): there before the worker, and still there while that drains.
        - name: signer
          image: tinymlaas/worker
          restartPolicy: Always
          command: [python, -m, tinymlaas.signer]
          env:
            - {name: HOME, value: /tmp}
            - {name: TINYMLAAS_LOG_FORMAT, value: json}
          startupProbe:
            exec: {command: [test, -S, /run/tinymlaas/signer/socket]}
            periodSeconds: 1
            failureThreshold: 60
          resources:
            requests: {cpu: 10m, memory: 64Mi, ephemeral-storage: 8Mi}
            limits: {cpu: 500m, memory: 256Mi, ephemeral-storage: 16Mi}
          securityContext: *restricted
          volumeMounts:
            - {name: key, mountPath: /run/key}
            - {name: signer, mountPath: /run/tinymlaas}
      containers:
        - name: worker
          env:
            - {name: TINYMLAAS_SIGNER, value: /run/tinymlaas/signer/socket}
            - {name: TINYMLAAS_KEYRING, value: /etc/tinymlaas/keyring/keyring.json}
          volumeMounts:
            - {name: keyring, mountPath: /etc/tinymlaas/keyring, readOnly: true}
            - {name: signer, mountPath: /run/tinymlaas}
      volumes:
        - name: keyring
          configMap: {name: keyring}
        - name: secret-key
          secret: {defaultMode: 0440}
        - name: key
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        - name: signer
          emptyDir: {sizeLimit: 1Mi}
