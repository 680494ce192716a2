"""The client of a farm's HTTP API: jobs, fleets and webhooks."""
