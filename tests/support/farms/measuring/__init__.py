"""Load for a running farm, stand-ins for its workers, and the figures that are measured."""
