# Written by `python -m deploy.generate` from deploy/k8s/components/service-accounts.
objects:
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: to-api-server
  spec:
    podSelector:
      matchLabels:
        app.kubernetes.io/component: scheduler
    policyTypes:
    - Egress
    egress:
    - to:
      - ipBlock:
          cidr: 0.0.0.0/0
          except:
          - 169.254.0.0/16
      ports:
      - port: 443
        protocol: TCP
      - port: 6443
        protocol: TCP
patches:
- target:
    kind: Deployment
    labelSelector: app.kubernetes.io/component=scheduler
  patch:
    metadata: {}
    spec:
      template:
        spec:
          containers:
          - name: scheduler
            volumeMounts:
            - name: api-server
              mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              readOnly: true
          volumes:
          - name: api-server
            projected:
              sources:
              - serviceAccountToken:
                  path: token
              - configMap:
                  name: kube-root-ca.crt
                  items:
                  - key: ca.crt
                    path: ca.crt
