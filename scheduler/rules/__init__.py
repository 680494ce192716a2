"""Functions without state: which candidates an order has, and which of them is the best."""
