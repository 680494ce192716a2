# Workers by the tasks that wait for them, none where there is nothing to do. KEDA asks the schedulers,
# and RabbitMQ's management API as the user `scaler` (python -m deploy.secrets), who may look and no
# more. In another namespace than tinymlaas, patch the triggers' `url`.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - authentication.yaml
  - scaled.yaml
