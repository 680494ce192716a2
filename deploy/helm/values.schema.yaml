# Becomes values.schema.json, with the names of components, images and settings from their sources.
$schema: http://json-schema.org/draft-07/schema#
definitions:
  closed: &closed {type: object, additionalProperties: false}
  text: &text {type: string}
  texts: &texts {type: object, additionalProperties: *text}
  count: &count {type: integer, minimum: 0}
  port: &port {type: integer, minimum: 1, maximum: 65535}
  cidrs: &cidrs {type: array, items: {type: string, pattern: "^[0-9a-fA-F.:]+/[0-9]{1,3}$"}}
  named: &named {type: array, items: {type: object, required: [name]}}
  resources: &resources
    <<: *closed
    properties: {requests: {type: object}, limits: {type: object}}
  workload: &workload
    <<: *closed
    properties: &fields
      replicas: *count
      env: *named
      resources: *resources
      nodeSelector: {type: object, additionalProperties: {type: [string, "null"]}}
      tolerations: {type: array}
      affinity: {type: object}
      topologySpreadConstraints: {type: array}
      priorityClassName: *text
      podLabels: *texts
      podAnnotations: *texts
      serviceAccountAnnotations: *texts
  pool: &pool
    <<: *closed
    properties: &scaled {<<: *fields, minReplicas: *count, maxReplicas: *count}
  server: &server
    <<: *closed
    properties: {resources: *resources, storage: *text, storageClassName: *text}
<<: *closed
properties:
  # A parent chart adds these two.
  global: {type: object}
  enabled: {type: boolean}
  components: {<<: *closed}
  images: {<<: *closed}
  registry: {type: string, pattern: "^([^/@\\s]+/?)*$"}
  tag: {type: string, pattern: "^([A-Za-z0-9_][A-Za-z0-9_.-]{0,127})?$"}
  imagePullSecrets: *named
  settings:
    <<: *closed
    # Those of libraries, such as HTTPS_PROXY: every name that does not begin with TI.
    patternProperties: {"^([^T]|T[^I])": {type: [string, number, boolean]}}
  buildSeconds: {type: integer, minimum: 1}
  policy: *text
  apiAccess: *text
  keyring: *text
  companyCa: *text
  outboundProxy:
    <<: *closed
    properties:
      url: {type: string, pattern: "^(https?://\\S+)?$"}
      noProxy: {type: array, items: *text}
  scheduler: *workload
  workers: *pool
  pools:
    <<: *closed
    patternProperties:
      "^[a-z]([a-z0-9-]{0,30}[a-z0-9])?$":
        <<: *closed
        properties: {<<: *scaled, enabled: {type: boolean}, image: *text}
  devices:
    <<: *closed
    patternProperties:
      "^[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?$":
        <<: *closed
        properties:
          <<: *fields
          enabled: {type: boolean}
          service:
            <<: *closed
            properties:
              type: {enum: [LoadBalancer, NodePort]}
              port: *port
              annotations: *texts
              loadBalancerClass: *text
              loadBalancerSourceRanges: *cidrs
  storeGc:
    <<: *closed
    required: [schedule, olderThan]
    properties:
      schedule: {type: string, minLength: 1}
      olderThan: {type: string, pattern: "^[1-9][0-9]*[hdw]$"}
      resources: *resources
      nodeSelector: {type: object}
      tolerations: {type: array}
  test:
    <<: *closed
    properties:
      tenant: {type: string, minLength: 1}
      timeout: {type: string, pattern: "^[1-9][0-9]*[smh]$"}
  rabbitmq: *server
  seaweedfs: *server
  host: {type: string, pattern: "^[a-z0-9.-]*$"}
  pathPrefix: {type: string, maxLength: 200, pattern: "^(/[A-Za-z0-9_~-][A-Za-z0-9._~-]*)*/?$"}
  proxyNamespace: {type: string, pattern: "^[a-z0-9-]*$"}
  ingress:
    <<: *closed
    properties: {className: *text, tlsSecret: *text, annotations: *texts}
  gateway:
    <<: *closed
    properties: {parentRefs: *named}
  network:
    <<: *closed
    # A policy's rule without ranges would allow all.
    required: [clients, rabbitmq, s3]
    properties:
      clients: {<<: *cidrs, minItems: 1}
      rabbitmq:
        <<: *closed
        required: [cidrs, port]
        properties: {cidrs: {<<: *cidrs, minItems: 1}, port: *port}
      s3: &ranges
        <<: *closed
        properties: {cidrs: *cidrs, port: *port}
      outbound: *ranges
      proxy: *ranges
      apiServer: *ranges
  roleArnPrefix: {type: string, pattern: "^(arn:.*)?$"}
  externalSecrets:
    <<: *closed
    properties:
      store:
        <<: *closed
        properties: {kind: {enum: [SecretStore, ClusterSecretStore]}, name: *text}
      keyPrefix: *text
  nodes:
    <<: *closed
    properties: {namespace: *text, kubeletRoot: {type: string, pattern: "^/"}}
  labels: *texts
  patches:
    type: array
    items:
      <<: *closed
      required: [target, patch]
      properties:
        target:
          <<: *closed
          properties: {kind: *text, name: *text, labelSelector: {type: string, pattern: "^[^=,!]+=[^=,]+$"}}
        patch: {type: object}
