# Written by `python -m deploy.generate` from deploy/k8s/components/seaweedfs-tls.
objects:
- apiVersion: v1
  kind: Service
  metadata:
    name: seaweedfs-tls
  spec:
    type: LoadBalancer
    externalTrafficPolicy: Local
    loadBalancerSourceRanges:
    - 10.0.0.0/8
    selector:
      app.kubernetes.io/name: seaweedfs
    ports:
    - name: https
      port: 8443
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: seaweedfs-tls
  spec:
    podSelector:
      matchLabels:
        app.kubernetes.io/name: seaweedfs
    policyTypes:
    - Ingress
    ingress:
    - from:
      - ipBlock:
          cidr: 10.0.0.0/8
      ports:
      - port: 8443
        protocol: TCP
patches:
- target:
    kind: StatefulSet
    name: seaweedfs
  patch:
    metadata: {}
    spec:
      template:
        spec:
          containers:
          - name: seaweedfs
            command:
            - sh
            - /etc/keeper/keeper.sh
            - weed
            - -s3.port.https=8443
            - -s3.cert.file=/etc/tls/tls.crt
            - -s3.key.file=/etc/tls/tls.key
            ports:
            - name: https
              containerPort: 8443
            volumeMounts:
            - name: tls
              mountPath: /etc/tls
              readOnly: true
          volumes:
          - name: tls
            secret:
              secretName: farm-tls
              defaultMode: 288
