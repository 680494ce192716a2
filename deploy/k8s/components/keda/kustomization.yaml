# Workers by the tasks that wait for them, none where there is nothing to do. KEDA asks the schedulers,
# and RabbitMQ's management API as the user `scaler` (python -m deploy.secrets), who may look and no
# more. In another namespace than tinymlaas, patch the triggers' `url`.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - authentication.yaml
  - scaled.yaml
patches:
  # Its trigger on the queue starts the second worker as soon as the first has a task.
  - target: {kind: Deployment, name: worker-prepare}
    patch: |
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: worker-prepare}
      spec: {replicas: null}
