"""One function for each thing that a user asks for: compile, train, quantise, fit and detect.

Each leads the user's files through the client's other parts. `local` has the work that needs no
farm.
"""
