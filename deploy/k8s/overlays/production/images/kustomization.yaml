# Written by `python -m deploy.set_images`; a digest of zeros stands for one that is not known yet.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
images:
- name: tinymlaas/scheduler
  newName: registry.example.com/tinymlaas/scheduler
  digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
- name: tinymlaas/worker-tvm
  newName: registry.example.com/tinymlaas/worker-tvm
  digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
- name: tinymlaas/worker-tflm
  newName: registry.example.com/tinymlaas/worker-tflm
  digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
- name: tinymlaas/worker-cmsis-nn
  newName: registry.example.com/tinymlaas/worker-cmsis-nn
  digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
- name: tinymlaas/worker-prepare
  newName: registry.example.com/tinymlaas/worker-prepare
  digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
- name: tinymlaas/worker-ethos-u
  newName: registry.example.com/tinymlaas/worker-ethos-u
  digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
- name: tinymlaas/worker-iree
  newName: registry.example.com/tinymlaas/worker-iree
  digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
- name: tinymlaas/worker-emx
  newName: registry.example.com/tinymlaas/worker-emx
  digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
- name: tinymlaas/worker-fpga
  newName: registry.example.com/tinymlaas/worker-fpga
  digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
- name: tinymlaas/devices
  newName: registry.example.com/tinymlaas/devices
  digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
- name: rabbitmq
  newName: registry.example.com/mirror/rabbitmq
  digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
configurations:
- fields.yaml
