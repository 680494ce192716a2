# Written by `python -m deploy.generate` from deploy/k8s/components/priorities.
objects:
- apiVersion: scheduling.k8s.io/v1
  kind: PriorityClass
  metadata:
    name: tinymlaas-scheduler
  value: 100000
  description: Schedulers of a tinymlaas farm, and the services it stands on.
- apiVersion: scheduling.k8s.io/v1
  kind: PriorityClass
  metadata:
    name: tinymlaas-worker
  value: 1000
  preemptionPolicy: Never
  description: Workers of a tinymlaas farm. What one loses is done by another, so they push nobody out.
patches: []
