# OpenShift, with a role for each pod in place of S3 keys.
devices: {acme: {}}
components:
  store-gc: true
  rabbitmq: false
  rabbitmq-operator: true
  seaweedfs: false
  external-s3: true
  workload-identity: true
  security-profiles-operator: true
  openshift: true
roleArnPrefix: arn:aws:iam::111122223333:role/tinymlaas-
