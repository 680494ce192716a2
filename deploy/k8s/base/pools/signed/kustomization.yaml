# A pool whose results are signed. The private key is mounted into the signer alone: the worker, which
# handles what strangers send, has only the signer's socket.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: Deployment, name: worker}
    path: signer.yaml
