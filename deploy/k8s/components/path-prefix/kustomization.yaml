# Serves the pages and /v1 below /tinymlaas; list it after ingress or gateway. For another path, copy
# it. One rule is enough, since schedulers serve no metrics or probes below their prefix.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
configMapGenerator:
  - name: farm
    behavior: merge
    literals:
      - TINYMLAAS_HTTP_PREFIX=/tinymlaas
patches:
  - target: {kind: Ingress, name: status-page}
    patch: |-
      - op: replace
        path: /spec/rules/0/http/paths
        value:
          - {path: /tinymlaas, pathType: Prefix, backend: {service: {name: scheduler, port: {name: http}}}}
  - target: {kind: HTTPRoute, name: scheduler}
    patch: |-
      - {op: replace, path: /spec/rules/0/matches, value: [{path: {type: PathPrefix, value: /tinymlaas}}]}
      - {op: replace, path: /spec/rules/1/matches, value: [{path: {type: PathPrefix, value: /tinymlaas/v1}}]}
