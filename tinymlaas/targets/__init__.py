"""Device profiles: the shipped boards, and the code that loads and checks any profile."""
