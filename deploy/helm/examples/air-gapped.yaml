# As the overlay air-gapped: everything inside, and images from your own registry.
components: {prometheus-operator: true}
registry: registry.example.com/tinymlaas
imagePullSecrets: [{name: registry}]
pools:
  native: {replicas: 2}
  tvm: {replicas: 2}
  cmsis-nn: {replicas: 2}
