# Written by `python -m deploy.generate` from deploy/k8s/base/pools/template/pool.yaml.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: worker
spec:
  template:
    spec:
      initContainers:
        - name: key
          image: tinymlaas/worker-tflm
          command: [install, -m, "0600", /etc/tinymlaas/key/builder-tflm.key, /run/key/builder-tflm.key]
        - name: signer
          image: tinymlaas/worker-tflm
          args: [--pool, tflm, --keys, /run/key, --socket, /run/tinymlaas/signer/socket]
      containers:
        - name: worker
          image: tinymlaas/worker-tflm
          args: [--pool, tflm, --http-port, "9100"]
          env:
            - {name: TINYMLAAS_JOB_MEMORY, value: 4GiB}
            - name: TINYMLAAS_AMQP_URL
              valueFrom: {secretKeyRef: {name: worker-tflm, key: amqp-url}}
            - name: AWS_ACCESS_KEY_ID
              valueFrom: {secretKeyRef: {name: worker-tflm, key: s3-access-key-id}}
            - name: AWS_SECRET_ACCESS_KEY
              valueFrom: {secretKeyRef: {name: worker-tflm, key: s3-secret-access-key}}
          resources:
            requests: {cpu: "1", memory: 1Gi, ephemeral-storage: 1Gi}
            limits: {cpu: "2", memory: 6Gi, ephemeral-storage: 4Gi}
      volumes:
        - name: secret-key
          secret: {secretName: signing-key-tflm}
