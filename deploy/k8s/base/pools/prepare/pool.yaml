apiVersion: apps/v1
kind: Deployment
metadata:
  name: worker
spec:
  # Compression and training never get the last of several workers, which is left for new models.
  replicas: 2
  template:
    spec:
      initContainers:
        # This key signs only stored results. A farm that was set up without it still serves: the
        # signer then makes a key that only this pod trusts, and the worker warns.
        - name: key
          image: tinymlaas/worker-prepare
          command: [find, /etc/tinymlaas/key, -maxdepth, "1", -name, builder-prepare.key, -exec, install, -m, "0600", -t, /run/key, "{}", +]
        - name: signer
          image: tinymlaas/worker-prepare
          args: [--pool, prepare, --keys, /run/key, --socket, /run/tinymlaas/signer/socket]
      containers:
        - name: worker
          image: tinymlaas/worker-prepare
          args: [--pool, prepare, --http-port, "9100"]
          env:
            - {name: TINYMLAAS_JOB_MEMORY, value: 6GiB}
            - name: TINYMLAAS_AMQP_URL
              valueFrom: {secretKeyRef: {name: worker-prepare, key: amqp-url}}
            - name: AWS_ACCESS_KEY_ID
              valueFrom: {secretKeyRef: {name: worker-prepare, key: s3-access-key-id}}
            - name: AWS_SECRET_ACCESS_KEY
              valueFrom: {secretKeyRef: {name: worker-prepare, key: s3-secret-access-key}}
          resources:
            requests: {cpu: "1", memory: 2Gi, ephemeral-storage: 1Gi}
            limits: {cpu: "2", memory: 9Gi, ephemeral-storage: 4Gi}
      volumes:
        - name: secret-key
          secret: {secretName: signing-key-prepare, optional: true}
