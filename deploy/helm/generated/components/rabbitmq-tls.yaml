# Written by `python -m deploy.generate` from deploy/k8s/components/rabbitmq-tls.
objects:
- apiVersion: v1
  kind: Service
  metadata:
    name: rabbitmq-tls
  spec:
    type: LoadBalancer
    externalTrafficPolicy: Local
    loadBalancerSourceRanges:
    - 10.0.0.0/8
    selector:
      app.kubernetes.io/name: rabbitmq
    ports:
    - name: amqps
      port: 5671
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: rabbitmq-tls
  spec:
    podSelector:
      matchLabels:
        app.kubernetes.io/name: rabbitmq
    policyTypes:
    - Ingress
    ingress:
    - from:
      - ipBlock:
          cidr: 10.0.0.0/8
      ports:
      - port: 5671
        protocol: TCP
- apiVersion: v1
  kind: ConfigMap
  metadata:
    name: rabbitmq-tls
  data:
    tls.conf: |
      listeners.ssl.default = 5671
      ssl_options.certfile = /etc/tls/tls.crt
      ssl_options.keyfile = /etc/tls/tls.key
      # Clients have passwords, not certificates.
      ssl_options.verify = verify_none
patches:
- target:
    kind: StatefulSet
    name: rabbitmq
  patch:
    metadata: {}
    spec:
      template:
        spec:
          containers:
          - name: rabbitmq
            ports:
            - name: amqps
              containerPort: 5671
            volumeMounts:
            - name: tls
              mountPath: /etc/tls
              readOnly: true
            - name: tls-settings
              mountPath: /etc/rabbitmq/conf.d/30-tls.conf
              subPath: tls.conf
              readOnly: true
          volumes:
          - name: tls
            secret:
              secretName: farm-tls
              defaultMode: 288
          - name: tls-settings
            configMap:
              name: rabbitmq-tls
- target:
    kind: RabbitmqCluster
  patch:
    metadata: {}
    spec:
      tls:
        secretName: farm-tls
