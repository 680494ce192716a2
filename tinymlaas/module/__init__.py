"""The module format: archive, device image, bill of materials, and exports."""
