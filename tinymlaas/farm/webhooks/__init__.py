"""Webhooks: tells tenants' servers over HTTP when a job or a rollout has ended."""
