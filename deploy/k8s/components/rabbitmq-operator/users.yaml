# Written by `python -m deploy.generate` from deploy/roles.json.
apiVersion: rabbitmq.com/v1beta1
kind: User
metadata:
  name: operator
spec:
  importCredentialsSecret:
    name: operator
  tags:
  - administrator
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: User
metadata:
  name: scaler
spec:
  importCredentialsSecret:
    name: scaler
  tags:
  - management
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: User
metadata:
  name: scheduler
spec:
  importCredentialsSecret:
    name: scheduler
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: User
metadata:
  name: worker-cmsis-nn
spec:
  importCredentialsSecret:
    name: worker-cmsis-nn
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: User
metadata:
  name: worker-native
spec:
  importCredentialsSecret:
    name: worker-native
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: User
metadata:
  name: worker-tflm
spec:
  importCredentialsSecret:
    name: worker-tflm
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: User
metadata:
  name: worker-tvm
spec:
  importCredentialsSecret:
    name: worker-tvm
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: User
metadata:
  name: worker-prepare
spec:
  importCredentialsSecret:
    name: worker-prepare
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: Permission
metadata:
  name: operator
spec:
  vhost: /
  userReference:
    name: operator
  permissions:
    configure: .*
    write: .*
    read: .*
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: Permission
metadata:
  name: scaler
spec:
  vhost: /
  userReference:
    name: scaler
  permissions:
    configure: ^$
    write: ^$
    read: ^$
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: Permission
metadata:
  name: scheduler
spec:
  vhost: /
  userReference:
    name: scheduler
  permissions:
    configure: ^((reply\.|amq\.gen-).*|(tinymlaas|compile|scheduler|dead|pool)\..+)$
    write: ^(amq\.default|(reply\.|amq\.gen-).*|(tinymlaas|compile|scheduler|dead|pool)\..+)$
    read: ^((reply\.|amq\.gen-).*|(tinymlaas|compile|scheduler|dead|pool)\..+)$
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: Permission
metadata:
  name: worker-cmsis-nn
spec:
  vhost: /
  userReference:
    name: worker-cmsis-nn
  permissions:
    configure: ^amq\.gen-.*$
    write: ^(amq\.gen-.*|tinymlaas\.pools)$
    read: ^(amq\.gen-.*|pool\.cmsis\-nn(\.DQ)?|tinymlaas\.kills)$
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: Permission
metadata:
  name: worker-native
spec:
  vhost: /
  userReference:
    name: worker-native
  permissions:
    configure: ^amq\.gen-.*$
    write: ^(amq\.gen-.*|tinymlaas\.pools)$
    read: ^(amq\.gen-.*|pool\.native(\.DQ)?|tinymlaas\.kills)$
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: Permission
metadata:
  name: worker-tflm
spec:
  vhost: /
  userReference:
    name: worker-tflm
  permissions:
    configure: ^amq\.gen-.*$
    write: ^(amq\.gen-.*|tinymlaas\.pools)$
    read: ^(amq\.gen-.*|pool\.tflm(\.DQ)?|tinymlaas\.kills)$
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: Permission
metadata:
  name: worker-tvm
spec:
  vhost: /
  userReference:
    name: worker-tvm
  permissions:
    configure: ^amq\.gen-.*$
    write: ^(amq\.gen-.*|tinymlaas\.pools)$
    read: ^(amq\.gen-.*|pool\.tvm(\.DQ)?|tinymlaas\.kills)$
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: Permission
metadata:
  name: worker-prepare
spec:
  vhost: /
  userReference:
    name: worker-prepare
  permissions:
    configure: ^amq\.gen-.*$
    write: ^(amq\.gen-.*|tinymlaas\.pools)$
    read: ^(amq\.gen-.*|pool\.prepare(\.DQ)?|tinymlaas\.kills)$
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: TopicPermission
metadata:
  name: worker-cmsis-nn-tinymlaas-pools
spec:
  vhost: /
  userReference:
    name: worker-cmsis-nn
  permissions:
    exchange: tinymlaas.pools
    write: ^(outcome|seen)\.cmsis\-nn$
    read: ^$
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: TopicPermission
metadata:
  name: worker-native-tinymlaas-pools
spec:
  vhost: /
  userReference:
    name: worker-native
  permissions:
    exchange: tinymlaas.pools
    write: ^(outcome|seen)\.native$
    read: ^$
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: TopicPermission
metadata:
  name: worker-tflm-tinymlaas-pools
spec:
  vhost: /
  userReference:
    name: worker-tflm
  permissions:
    exchange: tinymlaas.pools
    write: ^(outcome|seen)\.tflm$
    read: ^$
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: TopicPermission
metadata:
  name: worker-tvm-tinymlaas-pools
spec:
  vhost: /
  userReference:
    name: worker-tvm
  permissions:
    exchange: tinymlaas.pools
    write: ^(outcome|seen)\.tvm$
    read: ^$
  rabbitmqClusterReference:
    name: rabbitmq
---
apiVersion: rabbitmq.com/v1beta1
kind: TopicPermission
metadata:
  name: worker-prepare-tinymlaas-pools
spec:
  vhost: /
  userReference:
    name: worker-prepare
  permissions:
    exchange: tinymlaas.pools
    write: ^(outcome|seen)\.prepare$
    read: ^$
  rabbitmqClusterReference:
    name: rabbitmq
