"""A whole farm on one machine, with Docker Compose or podman-compose: docs/farm/compose.md."""
