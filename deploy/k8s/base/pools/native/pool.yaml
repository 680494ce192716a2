# It has the image of tvm: our compiler takes from TVM the layers that it has no kernel for.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: worker
spec:
  template:
    spec:
      initContainers:
        - name: key
          image: tinymlaas/worker-tvm
          command: [install, -m, "0600", /etc/tinymlaas/key/builder-native.key, /run/key/builder-native.key]
        - name: signer
          image: tinymlaas/worker-tvm
          args: [--pool, native, --keys, /run/key, --socket, /run/tinymlaas/signer/socket]
      containers:
        - name: worker
          image: tinymlaas/worker-tvm
          args: [--pool, native, --http-port, "9100"]
          env:
            - {name: TINYMLAAS_JOB_MEMORY, value: 4GiB}
            - name: TINYMLAAS_AMQP_URL
              valueFrom: {secretKeyRef: {name: worker-native, key: amqp-url}}
            - name: AWS_ACCESS_KEY_ID
              valueFrom: {secretKeyRef: {name: worker-native, key: s3-access-key-id}}
            - name: AWS_SECRET_ACCESS_KEY
              valueFrom: {secretKeyRef: {name: worker-native, key: s3-secret-access-key}}
          resources:
            requests: {cpu: "1", memory: 2Gi, ephemeral-storage: 1Gi}
            limits: {cpu: "2", memory: 6Gi, ephemeral-storage: 4Gi}
      volumes:
        - name: secret-key
          secret: {secretName: signing-key-native}
