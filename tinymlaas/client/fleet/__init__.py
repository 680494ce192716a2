"""The user's side of devices: fleets and their keys, images, the agent's sources, and a probe."""
