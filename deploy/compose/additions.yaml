# What the Compose file has besides the pods of the overlay dev: what a cluster itself would provide.
# The lists of a service that is also a pod are appended to the pod's.
# After a change, run `python -m deploy.generate`.
name: tinymlaas
x-podman: {in_pod: false}

services:
  scheduler:
    ports: ["127.0.0.1:${SCHEDULER_PORT:-9100}:9100"]
    networks: [published]

  # Only its metrics are on the network. The service s3 passes connections on to its socket for S3.
  seaweedfs:
    command: [-s3.ip.bind=127.0.0.1, -s3.localSocket=/run/s3/socket]
    volumes: ["s3-socket:/run/s3:z"]

  s3:
    image: tinymlaas/scheduler
    entrypoint: [python, /etc/relay/relay.py, "8333", /run/s3/socket]
    user: "10002:10002"
    read_only: true
    volumes: ["./state/mounts/relay:/etc/relay:ro,z", "s3-socket:/run/s3:z"]
    depends_on: [seaweedfs]
    networks: [farm]

  # The clients' way to RabbitMQ and S3, which themselves stay without a way out of the machine.
  # `make compose CLIENT_PORTS=on` gives it a replica.
  gateway:
    image: tinymlaas/scheduler
    entrypoint: [python, /etc/relay/relay.py, "8333", /run/s3/socket, "5672", "rabbitmq:5672"]
    user: "10002:10002"
    read_only: true
    deploy: {mode: replicated, replicas: "${GATEWAY_REPLICAS:-0}"}
    ports: ["127.0.0.1:${AMQP_PORT:-5672}:5672", "127.0.0.1:${S3_PORT:-8333}:8333"]
    volumes: ["./state/mounts/relay:/etc/relay:ro,z", "s3-socket:/run/s3:z"]
    networks: [farm, published]

  # `make compose NIGHTLY_GC=30d` gives it a replica. Of two values for an option, the last counts.
  store-gc:
    command: [--older-than, "${STORE_GC_AGE:-30d}"]
    deploy: {mode: replicated, replicas: "${STORE_GC_REPLICAS:-0}"}
    volumes: ["./state/mounts/nightly:/etc/nightly:ro,z"]

  prometheus:
    image: ${PROMETHEUS_IMAGE:-docker.io/prom/prometheus:v3.5.0}
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.time=31d  # the error budget looks back 30 days
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]
    volumes:
      - ./state/mounts/prometheus:/etc/prometheus:ro,z
      - prometheus-data:/prometheus
    networks: [farm, published]
    read_only: true

  grafana:
    image: ${GRAFANA_IMAGE:-docker.io/grafana/grafana:12.1.1}
    env_file: [./state/env/grafana.env]
    environment:
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_PLUGINS_PREINSTALL_DISABLED: "true"  # or Grafana downloads plugins at each start
      # Its notifications may need the engine's proxy.
      no_proxy: prometheus
      NO_PROXY: prometheus
    ports: ["127.0.0.1:${GRAFANA_PORT:-3000}:3000"]
    volumes:
      - grafana-data:/var/lib/grafana
      - ./state/mounts/grafana-dashboards:/var/lib/grafana/dashboards/tinymlaas:ro,z
      - ./state/mounts/grafana-providers:/etc/grafana/provisioning/dashboards:ro,z
      - ./state/mounts/grafana-datasources:/etc/grafana/provisioning/datasources:ro,z
    networks: [published]

# An internal network has no way out of the machine, and an engine publishes no port from it.
networks:
  farm: {internal: true}
  published: {}

volumes:
  prometheus-data: {}
  grafana-data: {}
  s3-socket:
    driver_opts: {type: tmpfs, device: tmpfs, o: mode=1777}
