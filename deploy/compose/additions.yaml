# What the Compose file has besides the pods of the overlay dev: what a cluster itself would provide.
# The lists of a service that is also a pod are appended to the pod's.
# After a change, run `python -m deploy.generate`.
name: tinymlaas
x-podman: {in_pod: false}

services:
  scheduler:
    ports: ["127.0.0.1:${SCHEDULER_PORT:-9100}:9100"]
    networks: [published]

  # SeaweedFS's other ports ask for no credentials, and Compose has no NetworkPolicy to close them.
  # So it has no network, and the service s3 passes connections on to its socket for S3.
  seaweedfs:
    network_mode: none
    command: [-s3.localSocket=/run/s3/socket]
    volumes: ["s3-socket:/run/s3:z"]

  s3:
    image: tinymlaas/scheduler
    entrypoint: [python, /etc/relay/relay.py, "8333", /run/s3/socket]
    user: "10002:10002"
    read_only: true
    volumes: ["./state/mounts/relay:/etc/relay:ro,z", "s3-socket:/run/s3:z"]
    depends_on: [seaweedfs]
    networks: [farm]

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
